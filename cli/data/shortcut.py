"""Runs the everyday forms of `get`, `set`, `del` and `exec` without Typer.

Importing Typer, which imports pydantic, costs more than all the rest of such a command. Typer still handles
the other options, help and invalid values. Both ways divide the words with `divided` and end in `actions`.
"""

import gc
import os
import re
from collections.abc import Callable
from functools import partial
from typing import Final

from shmcache.protocol.databases import COUNT

from ..common.connection import VARIABLE, chosen
from . import actions
from .arguments import BadOption, divided

_ADDRESSES: Final = ("--url", "-u", "--name")
_SHARED: Final = (*_ADDRESSES, "-n", "--timeout")
_LEFT_TO_TYPER: Final = ("-h", "--help", "--server-key", "--client-key")
"""These words would otherwise be taken for data."""
_OBJECTS_PER_COLLECTION: Final = 200_000


def run(words: list[str]) -> bool:
    """Whether the command has been executed."""
    if (action := _parse(words)) is None:
        return False
    # The process is short-lived. Collections during its imports and at its exit would find nothing.
    gc.set_threshold(_OBJECTS_PER_COLLECTION)
    try:
        action()
    finally:
        gc.freeze()
    return True


def _parse(words: list[str]) -> Callable[[], None] | None:
    command, *rest = words or [""]
    if command not in ("get", "set", "del", "exec"):
        return None
    if any(word.partition("=")[0] in _LEFT_TO_TYPER for word in rest):
        return None
    options = dict.fromkeys(_SHARED, True) | ({"--raw": False} if command in ("get", "exec") else {})
    try:
        own, data = divided(command, rest, options)
    except BadOption:
        return None
    flags = iter(own)
    given = {flag: next(flags) if options[flag] else "yes" for flag in flags}
    addresses = [given[flag] for flag in _ADDRESSES if flag in given]
    database, timeout = given.get("-n", "0"), given.get("--timeout", f"{actions.TIMEOUT_S:g}")
    if not all(given.values()) or len(addresses) > 1:
        return None
    if database not in map(str, range(COUNT)) or not re.fullmatch("[1-9][0-9]{0,5}", timeout):
        return None
    place = actions.Place(chosen(addresses, os.environ.get(VARIABLE)), float(timeout), int(database))
    match command, data:
        case "get", [key]:
            return partial(actions.get, place, key, raw="--raw" in given)
        case "set", [key, value]:
            return partial(actions.set_, place, key, value)
        case "del", [_, *_]:
            return partial(actions.delete, place, data)
        case "exec", [_, *_]:
            return partial(actions.execute, place, data, raw="--raw" in given)
    return None
