"""Compares a client's SHMCACHE_* variables with the options that the server runs with. No I/O."""

import os
from collections.abc import Mapping
from typing import Final

from ....config import OPTIONS, Config, Option, format_size, load
from ....errors import ConfigError

_NOT_COMPARED: Final = frozenset(("name", "cold", "runtime_dir"))
"""An auto-started server chooses these itself, and clients find its sockets by the directory region."""


def _value(config: Config, option: Option) -> object:
    return getattr(getattr(config, option.group), option.name)


def _described(option: Option, value: object) -> str:
    """Only sizes and numbers are shown: a text may be a password."""
    if not isinstance(value, int):
        return option.env
    shown = format_size(value) if option.unit == "bytes" else f"{value} {option.unit}".strip().lower()
    return f"{option.env} (the server has {shown})"


def ignored_variables(config: Config, variables: Mapping[str, str], directory: str) -> list[str]:
    """The variables that ask for another value. `directory` is the client's, for relative paths."""
    ignored = []
    for option in OPTIONS:
        if option.env not in variables or option.name in _NOT_COMPARED:
            continue
        text, running = variables[option.env], _value(config, option)
        try:
            wanted = _value(load(environ={option.env: text}), option)
        except ConfigError:
            ignored.append(f"{option.env} (its value is invalid)")
            continue
        if running not in (wanted, os.path.normpath(os.path.join(directory, text))):
            ignored.append(_described(option, running))
    return ignored
