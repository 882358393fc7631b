"""Reads answered by the shared memory itself, with the owner as the way out."""

import time
from collections.abc import Generator, Sequence
from typing import Any, Final

from ..._engine import Busy, CommandError, EngineError, Retired
from ...errors import CommandFailed, Unavailable, from_reply
from ...limits import READ_AGAIN_MS
from ...protocol.commands import (
    Args,
    SlotMap,
    cursor_number,
    keys_in,
    pack_cursor,
    scan_rest,
    scans_primary,
    slots_of_keys,
    unpack_cursor,
)
from ...protocol.numbers import integer
from ...protocol.shm.replication import Word
from ..routing.exchange import Deadline, Receive, Step, pause
from ..routing.routes import Attachment, LocalRoute
from .options import NO_OPTIONS, RequestOptions
from .retry import in_place
from .shards import command_steps


def read(attachment: Attachment, args: Args) -> Any:
    """Raw result of a command flagged `local`.

    Raises ResponseError, or Busy, Retired and EngineError as the reader does.
    """
    try:
        if args[0] == "SCAN":
            return _scan(attachment, args)
        if args[0] == "MGET":
            # A way of its own: it fetches the entries ahead and makes no copy of the keys.
            return attachment.reader.mget(args[1:])
        return attachment.reader.command(*args)
    except CommandError as error:
        raise from_reply(error.code, error.message) from None


def _scan(attachment: Attachment, args: Args) -> Any:
    options = {(name.decode("latin-1") if type(name) is bytes else str(name)).upper(): value for name, value in zip(args[2::2], args[3::2], strict=False)}
    if len(args) % 2 or not options.keys() <= {"MATCH", "COUNT", "TYPE"}:
        raise Busy("the owner knows what is wrong with it")
    if scans_primary(args):
        raise Busy("the scan has begun at the primary")
    match, kind = options.get("MATCH"), options.get("TYPE")
    count = integer(options.get("COUNT", 10))
    if count is None:
        raise CommandFailed("ERR", "value is not an integer or out of range")
    if count <= 0:
        raise CommandFailed("ERR", "syntax error")
    shards = attachment.slots.shards
    shard, inner = unpack_cursor(cursor_number(args[1]), shards)
    inner, keys = attachment.reader.scan(
        shard,
        inner,
        match if match is None or isinstance(match, bytes) else str(match).encode(),
        count,
        kind.decode(errors="replace") if isinstance(kind, bytes) else kind,
    )
    cursor = pack_cursor(shard, inner, shards)
    if rest := scan_rest(args, cursor, len(keys), shards):
        cursor, more = _scan(attachment, rest)
        keys += more
    return [cursor, keys]


def read_steps(
    route: LocalRoute, args: Args, deadline: Deadline, options: RequestOptions = NO_OPTIONS
) -> Generator[Step, Any, Any]:
    """A read that did not succeed at once: map anew what was retired, ask the owner if the reader is kept busy.

    Keys of several shards are read again first: to hold all these for it costs their owners more.
    """
    attempt = looks = 0
    regions_gone = False
    while True:
        yield from route.prepare(deadline, regions_gone=regions_gone)
        attachment = route.attached
        try:
            return read(attachment, args)
        except Retired as error:
            attempt += 1
            regions_gone = True
            yield from pause(attempt, deadline, route.given_up(error))
        except EngineError:
            looks += 1
            if looks > _LOOKS or route.word(Word.FULL_SYNCS) % 2 or not _is_spread(args, attachment.slots):
                return (yield from command_steps(route, args, deadline, options))
            until = time.monotonic() + READ_AGAIN_MS / 1000
            if until >= deadline.at:
                raise Unavailable(f"{args[0]} timed out after {deadline.timeout:g} s because its keys were being written") from None
            regions_gone = False
            yield Receive(until)


_LOOKS: Final = 10
"""At keys of several shards that are being written, before their owners are asked."""


def _is_spread(args: Args, slots: SlotMap) -> bool:
    """Whether the keys lie in several shards."""
    keys = keys_in(args)
    return slots.shards > 1 and len({slots.shard_of[slot] for slot in slots_of_keys(keys)}) > 1


def reads_steps(
    route: LocalRoute, commands: Sequence[Args], deadline: Deadline, options: RequestOptions = NO_OPTIONS
) -> Generator[Step, Any, list[Any]]:
    """Several reads, one after the other: none sees what is older than what one before it has seen. Errors in their places."""
    results = []
    for args in commands:
        results += yield from in_place(read_steps(route, args, deadline, options))
    return results
