"""The checks as text. Failures and warnings come first."""

import re
from collections.abc import Iterator, Sequence
from typing import Final

from shmcache.protocol.shown import shown

from .checks import Check

_MARKS: Final = {"ok": "ok  ", "warn": "warn", "fail": "FAIL"}
_INDENT: Final = " " * 6
_WORD: Final = re.compile(r" *(?:`[^`]*`|[^ ])+")
"""With the spaces before it. A command in backticks is one word."""


def _wrapped(start: str, text: str, indent: int, columns: int) -> Iterator[str]:
    line = start
    for word in _WORD.findall(shown(text)):
        if len(line + word) > columns and len(line) > indent:
            yield line.rstrip()
            line, word = " " * indent, word.lstrip(" ")
        line += word
    yield line


def _problem(check: Check, columns: int) -> Iterator[str]:
    yield from _wrapped(f"{_MARKS[check.level]}  {check.name}  ", check.finding, len(_INDENT), columns)
    if check.advice:
        yield from _wrapped(f"{_INDENT}-> ", check.advice, len(_INDENT) + 3, columns)
    if check.command:
        yield f"{_INDENT}   {shown(check.command)}"
    for place, option in (("serve", check.serve_option), ("container", check.container_option)):
        if option:
            yield f"{_INDENT}   {place} option:     {shown(option)}"


def report(checks: Sequence[Check], columns: int, *, is_terminal: bool = False) -> Iterator[str]:
    """Lines of at most `columns` characters, except that a word or a remedy to paste is never broken."""
    passed, warnings, failures = ([check for check in checks if check.level == level] for level in _MARKS)
    for check in failures + warnings:
        yield from _problem(check, columns)
        yield ""
    # The passed checks would scroll the problems out of a terminal.
    is_brief = is_terminal and len(passed) < len(checks)
    if passed and not is_brief:
        width = max((len(check.name) for check in passed if len(check.name) <= columns * 2 // 5), default=0)
        for check in passed:
            start = f"{_MARKS['ok']}  {check.name:<{width}}  "
            yield from _wrapped(start, check.finding, len(_INDENT) + width + 2, columns)
        yield ""
    counts = (
        f"{len(found)} {word}{'s' * (len(found) != 1)}"
        for found, word in ((warnings, "warning"), (failures, "failure"))
    )
    yield f"{len(passed)} ok, {', '.join(counts)}" + "; pipe the output to see all checks" * is_brief
