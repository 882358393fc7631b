"""Rewrites the commands of a Redis or Valkey AOF, or of a replication stream, for the engine. No I/O.

Redis expires nothing while it loads an AOF: a later PERSIST saves a key whose first TTL has long
passed, and a later INCR does not revive it. The replay gets the same result by adding `POSTPONE_MS`
to every TTL on the way in and subtracting it on the way out.
"""

from collections.abc import Callable
from typing import Final

from shmcache._engine import make_dump, read_dump

from .aof_files import Command
from .records import has_field_ttls

POSTPONE_MS: Final = 100 * 365 * 86_400_000
_KEY_EXPIRY_MS_MAX: Final = 1 << 62
_FIELD_EXPIRY_MS_MAX: Final = (1 << 46) - 1
"""The latest expiry time of a hash field that Redis accepts."""
_TTL_SECOND: Final = {
    **dict.fromkeys((b"EXPIRE", b"EXPIREAT", b"SETEX", b"HEXPIRE", b"HEXPIREAT"), 1000),
    **dict.fromkeys((b"PEXPIRE", b"PEXPIREAT", b"PSETEX", b"HPEXPIRE", b"HPEXPIREAT"), 1),
}
"""Commands whose second argument is a TTL, with its unit in milliseconds."""
_TTL_OPTIONS: Final = {b"EX": 1000, b"EXAT": 1000, b"PX": 1, b"PXAT": 1}
_OPTIONS_AT: Final = {b"SET": 3, b"GETEX": 2, b"HSETEX": 2, b"HGETEX": 2}
_OPTION_WORDS: Final = {
    **dict.fromkeys((b"NX", b"XX", b"GET", b"KEEPTTL", b"NOMKSTREAM", b"DELREF", b"ACKED"), 1),
    **dict.fromkeys((*_TTL_OPTIONS, b"IFEQ", b"IFNE", b"MAXLEN", b"MINID"), 2),
}
"""The options of SET, XADD and XTRIM that the engine knows, with their number of words."""
_DROPPED_OPTIONS: Final = {
    b"SET": {b"IFDEQ": 2, b"IFDNE": 2},
    # KEEPREF is the default, IDMP only affects later requests, and the logged trim is exact.
    **{name: {b"KEEPREF": 1, b"IDMPAUTO": 2, b"IDMP": 3, b"LIMIT": 2} for name in (b"XADD", b"XTRIM")},
}
REWRITTEN_WORDS: Final = {name: list(words) for name, words in _DROPPED_OPTIONS.items()} | {
    b"HSETEX": [b"FIELDS"],
    b"HPEXPIREAT": [b"NX", b"XX", b"GT", b"LT"],
}
"""Of the engine's commands, `supported_form` may change those that have one of these arguments."""
WITHOUT_EFFECT: Final = tuple(b"PING REPLCONF PUBLISH SPUBLISH SCRIPT PFCOUNT XCFGSET XIDMPRECORD".split())
"""They change no data that shmcache has."""
KEYLESS: Final = frozenset(("TRIMSLOTS", "CLUSTER", "SFLUSH"))
"""Commands that the engine lacks and whose first argument is not a key."""


def postponed(time: int, unit_ms: int = 1, latest_ms: int = _KEY_EXPIRY_MS_MAX) -> int:
    """Times near the limit stop at the limit, and times beyond it stay as they are."""
    return max(time, min(time + POSTPONE_MS // unit_ms, latest_ms // unit_ms))


def restored(time_ms: int, latest_ms: int = _KEY_EXPIRY_MS_MAX) -> int:
    """The inverse of `postponed`. Never 0, which means no TTL."""
    return time_ms if time_ms >= latest_ms else max(1, time_ms - POSTPONE_MS)


def _with_field_ttls(payload: bytes, change: Callable[[int], int]) -> bytes:
    if not has_field_ttls(payload):
        return payload
    fields = read_dump(payload)[1]
    return make_dump("hash", [[field, value, *map(change, ttl)] for field, value, *ttl in fields])


def postponed_payload(payload: bytes) -> bytes:
    """A DUMP payload with the TTLs of its hash fields postponed. Raises CommandError."""
    return _with_field_ttls(payload, lambda time: postponed(time, 1, _FIELD_EXPIRY_MS_MAX))


def restored_payload(payload: bytes) -> bytes:
    return _with_field_ttls(payload, lambda time: restored(time, _FIELD_EXPIRY_MS_MAX))


def postpone_ttls(command: Command) -> None:
    """Change a command with the right arity in place. Raises ValueError, CommandError."""
    name = command[0]
    latest_ms = _FIELD_EXPIRY_MS_MAX if name.startswith(b"H") else _KEY_EXPIRY_MS_MAX

    def postpone(at: int, unit_ms: int) -> None:
        command[at] = b"%d" % postponed(int(command[at]), unit_ms, latest_ms)

    if name in _TTL_SECOND:
        postpone(2, _TTL_SECOND[name])
    elif name == b"RESTORE":
        command[3] = postponed_payload(command[3])
        if int(command[2]):
            postpone(2, 1)
    elif name in _OPTIONS_AT:
        at = _OPTIONS_AT[name]
        while at < len(command) - 1 and (word := command[at].upper()) != b"FIELDS":
            if word in _TTL_OPTIONS:
                postpone(at + 1, _TTL_OPTIONS[word])
                return
            at += 2 if word in (b"IFEQ", b"IFNE") else 1


def _without(command: Command, start: int, dropped: dict[bytes, int]) -> tuple[Command, Command]:
    """Remove options, given with their number of words, from `start` up to the first other argument.

    Returns the words before that argument, and the rest.
    """
    result, at = command[:start], start
    while at < len(command):
        word = command[at].upper()
        count = dropped.get(word) or _OPTION_WORDS.get(word)
        if count is None:
            break
        if word in (b"MAXLEN", b"MINID") and command[at + 1] in (b"=", b"~"):
            count += 1
        if word not in dropped:
            result += command[at : at + count]
        at += count
    return result, command[at:]


def supported_form(command: Command) -> list[Command]:
    """Commands of the engine with the same effect. Raises ValueError, IndexError for a malformed one.

    Only commands that changed something are in an AOF, so their conditions held and can be dropped.
    """
    match command[0]:
        case b"SET" if len(command) > 3:
            head, rest = _without(command, 3, _DROPPED_OPTIONS[b"SET"])
            return [head + rest]
        case b"MSETEX":
            end = 2 + 2 * int(command[1])
            options = [word for word in command[end:] if word.upper() not in (b"NX", b"XX")]
            return [[b"SET", command[at], command[at + 1], *options] for at in range(2, end, 2)]
        case b"HSETEX" | b"HPEXPIREAT":
            # Redis 8.8 also accepts and propagates options after the fields.
            start = next(at for at in range(2, len(command) + 1) if command[at].upper() == b"FIELDS")
            end = start + 2 + int(command[start + 1]) * (2 if command[0] == b"HSETEX" else 1)
            return [command[:start] + command[end:] + command[start:end]]
        case b"DELIFEQ" | b"DELEX":
            return [[b"DEL", command[1]]]
        case b"RESTORE-ASKING":
            return [[b"RESTORE", *command[1:]]]
        case b"XADD" | b"XTRIM":
            head, rest = _without(command, 2, _DROPPED_OPTIONS[command[0]])
            given = map(bytes.upper, command[2 : len(command) - len(rest)])
            # Redis 8.8 may propagate a duplicate that it has dropped. An added entry has its ID instead of *.
            is_duplicate = rest[:1] == [b"*"] and any(word in (b"IDMP", b"IDMPAUTO") for word in given)
            return [] if is_duplicate else [head + rest]
    return [] if command[0] in WITHOUT_EFFECT else [command]
