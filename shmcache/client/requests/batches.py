"""Commands as batches for their shards, batches as requests, and replies as results. No I/O."""

from collections.abc import Callable, Generator, Iterable, Sequence
from dataclasses import dataclass
from typing import Any, Final

from ..._engine import MAX_BATCH_COMMANDS
from ...errors import (
    Moved,
    OutcomeUnknown,
    OutOfMemory,
    ReadOnly,
    ResponseError,
    ShardFull,
    ShmcacheError,
    WrongType,
)
from ...limits import CLIENT_BATCH_COMMANDS_MAX
from ...protocol.commands import READ_ONLY, SINGLE_KEY, Args, SlotMap, plan, request_flags, slots_of_keys
from ...protocol.wire import frames
from ...protocol.wire.codec import decode_results, encode_commands
from ..routing.exchange import Request, Step
from ..routing.policy import refusal_error
from .options import RequestOptions

_SCRIPTED_IN_TRANSACTIONS: Final = frozenset({"FLUSHALL", "FLUSHDB", "RANDOMKEY"})
"""In a transaction, the worker runs these key by key, as it does for a script."""
BATCH_COMMANDS_MAX: Final = min(CLIENT_BATCH_COMMANDS_MAX, MAX_BATCH_COMMANDS)
_NOT_NOW: Final = (ReadOnly, Moved, OutOfMemory, ShardFull, WrongType)
"""Errors that the same command might not have had a moment earlier."""

Results = Generator[Step, Any, list[Any]]
"""Steps that return raw results, with errors in their places."""
Combine = Callable[[list[Any]], Any]
"""Makes a command's result from those of its parts, none of which is an error."""
Merge = tuple[Combine | ResponseError | None, Sequence[int]]
"""How a command gets its result, and the places of its parts. None: it is its only part. An error: it has
no parts, because it cannot be sent."""


@dataclass(slots=True)
class Batch:
    """Commands of one shard in their order, and for each the place of its result among all parts."""

    shard: int
    slot: int
    commands: list[Args]
    places: list[int]
    payload: bytes | None = None
    """The packed commands, if they are packed already."""


def have_one_key(commands: Sequence[Args]) -> bool:
    return SINGLE_KEY.issuperset({args[0] for args in commands}) and min(map(len, commands)) > 1


def group(commands: Sequence[Args], slots: SlotMap) -> tuple[list[Batch], Sequence[Args], list[Merge] | None]:
    """The batches, their parts by place, and the merges; None if the parts are the commands.

    A command that cannot be planned fails in its place, as on a server.
    """
    if have_one_key(commands):
        of_keys = slots_of_keys([args[1] for args in commands])
        return _batches(commands, map(slots.shard_of.__getitem__, of_keys), of_keys), commands, None
    parts: list[Args] = []
    shards: list[int] = []
    of_parts: list[int] = []
    merges: list[Merge] = []
    key_slots = iter(slots_of_keys([one[1] for one in commands if one[0] in SINGLE_KEY and len(one) > 1]))
    for args in commands:
        merge: Combine | ResponseError | None = None
        if args[0] in SINGLE_KEY and len(args) > 1:
            slot = next(key_slots)
            own = [(slots.shard_of[slot], slot, args)]
        else:
            try:
                planned = plan(args, slots)
                merge, own = planned.merge, [(part.shard, part.slot, part.args) for part in planned.parts]
            except ResponseError as error:
                merge, own = error, []
        merges.append((merge, range(len(parts), len(parts) + len(own))))
        for shard, slot, part in own:
            parts.append(part)
            shards.append(shard)
            of_parts.append(slot)
    return _batches(parts, shards, of_parts), parts, merges


def _batches(parts: Sequence[Args], shards: Iterable[int], slots: Sequence[int]) -> list[Batch]:
    batches: dict[int, Batch] = {}
    for place, shard in enumerate(shards):
        batch = batches.get(shard)
        if batch is None:
            batch = batches[shard] = Batch(shard, slots[place], [], [])
        batch.commands.append(parts[place])
        batch.places.append(place)
    return list(batches.values())


def split(batch: Batch, bytes_max: int) -> list[Batch]:
    """A batch as batches within the limits. A command that is larger is a batch by itself."""
    if len(batch.commands) <= BATCH_COMMANDS_MAX:
        batch.payload = encode_commands(batch.commands)
        if len(batch.payload) <= bytes_max or len(batch.commands) == 1:
            return [batch]
    pieces = []
    current = Batch(batch.shard, batch.slot, [], [])
    size = 0
    for command, place in zip(batch.commands, batch.places, strict=True):
        more = 16 + sum(len(part) if type(part) is not int else 9 for part in command)
        full = len(current.commands) == BATCH_COMMANDS_MAX or size + more > bytes_max
        if current.commands and full:
            pieces.append(current)
            current, size = Batch(batch.shard, batch.slot, [], []), 0
        current.commands.append(command)
        current.places.append(place)
        size += more
    return [*pieces, current]


def batch_request(
    batch: Batch, options: RequestOptions, tag: int, *, is_forwarded: bool = False, transaction: bool = False
) -> Request:
    """`tag`: as `Request.plan`. `is_forwarded`: it is for the primary, even if it only reads."""
    commands = batch.commands
    flags = request_flags(commands, only_reads=not is_forwarded and {one[0] for one in commands} <= READ_ONLY)
    if is_forwarded:
        flags |= frames.MAY_BE_LATE
    if transaction:
        # A map after a command's arguments tells the worker the user or the database.
        is_scripted = any(type(one[-1]) is dict or one[0] in _SCRIPTED_IN_TRANSACTIONS for one in commands)
        flags |= frames.TRANSACTION | (frames.SCRIPTS if is_scripted else 0)
    payload = encode_commands(commands) if batch.payload is None else batch.payload
    if front := options.for_reads if flags & frames.READ_ONLY else options.for_writes:
        flags, payload = flags | frames.OPTIONS, front + payload
    return Request(
        batch.shard, batch.slot, flags, payload, commands, plan=tag, retries_writes=options.retry_writes
    )


def batch_results(request: Request) -> list[Any]:
    """The raw results of one batch, errors in their places. If the batch failed, all are its error."""
    outcome, commands = request.outcome, request.commands
    if not isinstance(outcome, bytes):
        return [outcome] * len(commands)
    try:
        results = decode_results(outcome)
    except ShmcacheError as error:
        return [error] * len(commands)
    if len(results) != len(commands):
        text = f"the reply has {len(results)} results for {len(commands)} commands"
        return [ShmcacheError(text)] * len(commands)
    if request.may_have_happened:
        # The batch was sent twice. A write that is refused now may have been executed the first time.
        for place, (command, result) in enumerate(zip(commands, results, strict=True)):
            if isinstance(result, _NOT_NOW) and command[0] not in READ_ONLY:
                results[place] = refusal_error(result, may_have_happened=True)
    return results


def merged(merge: Combine | ResponseError | None, results: list[Any], places: Sequence[int]) -> Any:
    if merge is None:
        return results[places[0]]
    return merge if isinstance(merge, ResponseError) else combined(merge, [results[at] for at in places])


def combined(combine: Combine, results: list[Any]) -> Any:
    """The result from those of the parts, or an error: preferably one that leaves doubt about a write."""
    if errors := [result for result in results if isinstance(result, ShmcacheError)]:
        return next((error for error in errors if isinstance(error, OutcomeUnknown)), errors[0])
    return combine(results)
