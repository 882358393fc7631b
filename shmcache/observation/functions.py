"""The table of loads by memoized function or loader (engine/shm/src/caches/functions.rs)."""

import re
from collections.abc import Iterable, Mapping
from typing import Any, Final

from .. import _engine
from ..errors import ShmcacheError
from ..protocol.shm.names import caches_name
from ..protocol.shm.regions import opened

Row = dict[str, Any]
_FUNCTION_TAG: Final = re.compile(rb"tag:([0-9a-f]{12})(:\d+)?\Z")
_QUALIFIERS: Final = re.compile(r"\A.*?\.([\w<>]+)(?:\.[0-9a-f]{12}(?=\()|(?=\(\*\)\Z))")
_LOAD_COMMANDS: Final = (b"LEASE", b"FILL", b"LEAVE")


def read_functions(instance: str) -> list[Row]:
    """The rows that have saved the most time come first. `hits` and `saved_s` are estimates."""
    try:
        with opened(caches_name(instance), writable=True) as fd:
            found = _engine.function_rows(fd)
    except OSError, ShmcacheError:
        return []
    rows = []
    for name, (hits, waits, loads, load_us, tag), idle_ms in found:
        mean_s = load_us / 1e6 / max(1, loads)
        counts = {"hits": hits, "loads": loads, "waits": waits, "load_s": load_us / 1e6}
        text, times = (
            name.decode("utf-8", "backslashreplace"),
            {"mean_load_s": mean_s, "saved_s": hits * mean_s, "idle_s": idle_ms / 1000},
        )
        rows.append({"name": text or "(others)", "tag": f"{tag:012x}" if tag else None} | counts | times)
    return sorted(rows, key=lambda row: -row["saved_s"])


def functions_in(shards: Iterable[Mapping[str, Any]]) -> list[Row]:
    """Worker 0 has the table in its statistics."""
    return next((shard["functions"] for shard in shards if "functions" in shard), [])


def described_key(name: bytes, functions: Iterable[Row]) -> bytes:
    """A key for people. Every call of a memoized function reads its own tag, which stands for it."""
    match = _FUNCTION_TAG.search(name)
    owners = (row["name"] for row in functions if match and row["tag"] == match[1].decode())
    return next((owner.encode() for owner in owners), name)


def short_call(text: str) -> str:
    """A memoized call without its prefix, module and fingerprint. Other texts stay as they are."""
    return _QUALIFIERS.sub(r"\1", text, count=1)


def described_command(words: list[bytes], functions: Iterable[Row] = ()) -> bytes:
    """A command for people: `Cache` has sent these for a load, whose token and value mean nothing to them."""
    if len(words) > 1:
        words = [words[0], described_key(words[1], functions), *words[2:]]
    if len(words) > 1 and words[0].upper() in _LOAD_COMMANDS:
        return b"%b %b" % (words[0], words[1])
    if len(words) > 2 and words[0] == b"UNCOUNTED":
        return b"%b %b" % (words[2], words[1])
    return b" ".join(words)
