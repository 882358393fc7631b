"""Every `shmcache` command and `--option` that a message or help text of the source names exists."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest
import typer

from shmcache.cli.app import build
from shmcache.cli.reference import commands

ROOT = Path(__file__).resolve().parents[1]
VALUE = "\0"
"""Stands for the expressions in an f-string."""
_COMMAND = re.compile(r"(?:`|\(|(?m:^  ))(shmcache [^`)\n]*)")
"""In backticks, in parentheses, or as an indented line."""
_OPTION = re.compile(r"(?<![\w-])--[a-z][a-z0-9-]*(?![\w\0-])")
OTHER_PROGRAMS = {
    "docker": "--shm-size --ulimit",
    "etcd": "--max-txn-ops --client-cert-auth",
    "etcdctl": "--prefix",
    "manage.py": "--parallel",
    "prlimit": "--pid --nofile",
    "redis-benchmark": "--csv --dbnum --tls --insecure --user --threads",
    "redis-check-aof": "--fix",
    "redis-cli": "--rdb --functions-rdb",
    "redis-server": "--port --bind --dbfilename --repl-diskless-sync-delay "
    "--cluster-port --cluster-enabled --cluster-config-file",
}
"""The options of other programs that messages name."""


def texts(node: ast.AST) -> Iterator[tuple[int, str]]:
    """The string literals with their lines. Docstrings count, because some are help texts."""
    if isinstance(node, ast.JoinedStr):
        parts = (part.value if isinstance(part, ast.Constant) else VALUE for part in node.values)
        yield node.lineno, "".join(map(str, parts))
        children = [part for part in node.values if not isinstance(part, ast.Constant)]
    else:
        if isinstance(node, ast.Constant) and isinstance(node.value, str):
            yield node.lineno, node.value
        children = list(ast.iter_child_nodes(node))
    for child in children:
        yield from texts(child)


def messages() -> Iterator[tuple[str, int, str]]:
    """File, line and text. A string without a space is an argument for a program, not a message."""
    for folder in "shmcache", "replication", "cli":
        for path in sorted((ROOT / folder).rglob("*.py")):
            found = texts(ast.parse(path.read_text()))
            yield from ((str(path.relative_to(ROOT)), line, text) for line, text in found if " " in text)
    for path in sorted((ROOT / "shmcache/engine").glob("*/src/**/*.rs")):
        for line, text in enumerate(path.read_text().splitlines(), 1):
            found = re.findall(r'"([^"]* [^"]*)"', text)
            yield from ((str(path.relative_to(ROOT)), line, re.sub("{.*?}", VALUE, one)) for one in found)


@pytest.fixture(scope="module")
def flags():
    """By command or group of commands, such as `shmcache cluster status`."""
    root = typer.main.get_command(build())
    found = {
        words: {"--help", *(flag for each in command.params for flag in (*each.opts, *each.secondary_opts))}
        for words, command in [("shmcache", root), *commands(root)]
    }
    groups = {words.rpartition(" ")[0]: set() for words in found if " " in words}
    return groups | found


def mistakes(text: str, flags: dict[str, set[str]]) -> Iterator[str]:
    for span in _COMMAND.findall(text):
        span = " ".join(span.split())
        named = max((words for words in flags if f"{span} ".startswith(f"{words} ")), key=len)
        rest = span.removeprefix(named).split()
        is_group = any(words.startswith(f"{named} ") for words in flags)
        if is_group and rest and re.fullmatch("[a-z][a-z-]*", rest[0]):
            yield span
        elif not is_group:
            yield from (f"{named} {flag}" for flag in _OPTION.findall(span) if flag not in flags[named])
    known = set().union(*flags.values(), *map(str.split, OTHER_PROGRAMS.values()))
    yield from (flag for flag in _OPTION.findall(_COMMAND.sub("", text)) if flag not in known)


@pytest.mark.parametrize(
    ("text", "found"),
    [
        (
            "run `shmcache export`, or `shmcache cluster mend s0`",
            ["shmcache export", "shmcache cluster mend s0"],
        ),
        ("run `shmcache cluster status --cold`", ["shmcache cluster status --cold"]),
        ("give --data-folder, or --data-dir", ["--data-folder"]),
        (f"see `shmcache snapshot`, `shmcache {VALUE}` and `shmcache cluster drain {VALUE} --json`", []),
    ],
)
def test_the_check_finds_mistakes(text, found, flags):
    assert list(mistakes(text, flags)) == found


@pytest.mark.slow
def test_messages_name_only_real_commands_and_options(flags):
    wrong = [
        f"{path}:{line}: {mistake}"
        for path, line, text in messages()
        if "--" in text or "`shmcache " in text
        for mistake in mistakes(text, flags)
    ]
    assert not wrong, "\n".join(wrong)
