"""Writes JSON values as block-style YAML. Every string that is not a plain word is quoted."""

import re
from collections.abc import Iterable, Iterator
from typing import Any, Final

_WORD: Final = re.compile(r"[A-Za-z][A-Za-z0-9_./-]*")
_RESERVED: Final = {"y", "n", "yes", "no", "on", "off", "true", "false", "null"}
"""YAML 1.1, which Kubernetes reads, gives these words another type."""


def _character(character: str) -> str:
    if character in '"\\':
        return f"\\{character}"
    return character if " " <= character <= "~" else f"\\U{ord(character):08x}"


def _scalar(value: Any) -> str:
    if not isinstance(value, str):
        assert value in ({}, []) or isinstance(value, int)
        return str(value).lower()
    if _WORD.fullmatch(value) and value.lower() not in _RESERVED:
        return value
    return f'"{"".join(map(_character, value))}"'


def _is_block(value: Any) -> bool:
    return isinstance(value, dict | list) and bool(value)


def _lines(value: Any) -> Iterator[str]:
    if not _is_block(value):
        yield _scalar(value)
    elif isinstance(value, list):
        for first, *rest in map(_lines, value):
            yield from (f"- {first}", *(f"  {line}" for line in rest))
    else:
        for key, item in value.items():
            if _is_block(item):
                yield from (f"{_scalar(key)}:", *(f"  {line}" for line in _lines(item)))
            else:
                yield f"{_scalar(key)}: {_scalar(item)}"


def documents(values: Iterable[dict[str, Any]]) -> str:
    return "\n---\n".join("\n".join(_lines(value)) for value in values)
