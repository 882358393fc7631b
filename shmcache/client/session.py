"""One client's commands as exchanges: plan, pack, exchange, unpack, merge.

No waiting here: what needs more than one message is a generator of steps.
"""

import contextlib
import time
from collections.abc import Generator, Sequence
from dataclasses import dataclass
from itertools import chain
from typing import Any, Final

from .._engine import MAX_BATCH_COMMANDS
from ..errors import (
    NO_FUNCTION,
    CommandFailed,
    CrossSlot,
    Moved,
    NotReached,
    NotReplicated,
    OutcomeUnknown,
    OutOfMemory,
    ReadOnly,
    ResponseError,
    ShardFull,
    ShmcacheError,
    StalePlan,
    Unavailable,
    Wider,
    WrongSet,
    WrongType,
)
from ..limits import CLIENT_BATCH_COMMANDS_MAX, REPLICAS_MAX, WAIT_MARGIN_MS
from ..protocol.commands import (
    FLUSHES,
    READ_ONLY,
    SINGLE_KEY,
    Args,
    Plan,
    SlotMap,
    at_first,
    keys_in,
    lookup,
    may_reach_further,
    plan,
    request_flags,
    slots_of_keys,
)
from ..protocol.wire import frames
from ..protocol.wire.codec import decode_results, encode_commands, encode_control, encode_options
from . import administration
from .exchange import Deadline, Request, Step, batch_bytes, exchange
from .options import NO_OPTIONS, RequestOptions
from .policy import refusal_error
from .replanning import await_new_map, is_outdated
from .routes import LocalRoute, RouterRoute, pause

BATCH_COMMANDS_MAX = min(CLIENT_BATCH_COMMANDS_MAX, MAX_BATCH_COMMANDS)
_OF_SCRIPT_CACHE: Final = frozenset({"SCRIPT", "EVALSHA_RO", "FCALL_RO"})
_LOCAL_IN_BATCHES: Final = READ_ONLY - {"SCRIPT", "EVALSHA_RO"}
"""A forwarding replica answers a batch of these by itself. The primary's script cache is the complete one."""


@dataclass(slots=True)
class Batch:
    """Commands of one shard in their order, and for each the place of its result among all parts."""

    shard: int
    slot: int
    commands: list[Args]
    places: list[int]
    payload: bytes | None = None
    """The packed commands, if they are packed already."""


def command_steps(
    route: LocalRoute | RouterRoute, args: Args, deadline: Deadline, options: RequestOptions = NO_OPTIONS, *, by_shard: bool = False, is_wider: bool = False
) -> Generator[Step, Any, Any]:
    """Ask the owners for one command; returns its raw result. Raises ShmcacheError.

    `by_shard`: as in `plan`. `is_wider`: it was refused with WIDER, so it goes to the first shard.
    """
    yield from route.prepare(deadline)
    if args[0] == "WAIT":
        return (yield from _wait_steps(route, args, deadline))
    if args[0] in administration.COMMANDS:
        return (yield from administration.administration_steps(route, args, deadline))
    if args[0] in _OF_SCRIPT_CACHE and route.write_slots.forwarded:
        return (yield from _script_cache_steps(route, args, deadline, options, by_shard=by_shard))
    return (yield from _planned_steps(route, args, deadline, options, by_shard=by_shard, writes=args[0] not in READ_ONLY, is_wider=is_wider))


def _script_cache_steps(
    route: LocalRoute | RouterRoute, args: Args, deadline: Deadline, options: RequestOptions, *, by_shard: bool
) -> Generator[Step, Any, Any]:
    """At a forwarding replica. EVALSHA runs at the primary and EVALSHA_RO here, and each has its own script cache.

    Function libraries arrive here a moment after they were loaded there.
    """
    try:
        result = yield from _planned_steps(route, args, deadline, options, by_shard=by_shard, writes=False)
        if args[0] != "SCRIPT":
            return result
    except ResponseError as error:
        if error.code != "NOSCRIPT" and error.reason != NO_FUNCTION:
            raise
    return (yield from _planned_steps(route, args, deadline, options, by_shard=by_shard, writes=True))


def _planned_steps(
    route: LocalRoute | RouterRoute, args: Args, deadline: Deadline, options: RequestOptions, *, by_shard: bool, writes: bool, is_wider: bool = False
) -> Generator[Step, Any, Any]:
    """`writes`: it goes where writes do."""
    pauses = detours = 0
    while True:
        slots = route.write_slots if writes else route.slots
        try:
            planned = at_first(args, slots) if is_wider else plan(args, slots, by_shard=by_shard)
        except CrossSlot:
            if slots.forwarded and (yield from is_outdated(route, slots, deadline)):
                continue
            raise
        tag = 0 if args[0] in SINGLE_KEY else slots.tag
        requests = [one_request(part.shard, part.slot, part.args, options, tag, as_write=writes) for part in planned.parts]
        yield from exchange(route, requests, deadline)
        if stale := [request for request in requests if type(request.outcome) is StalePlan]:
            yield from await_new_map(route, slots, deadline, writes=writes)
            if len(stale) == len(requests) or not _has_keys(args):
                continue
        results = []
        for request in requests:
            if request in stale:
                # The other parts were executed, and must not be again.
                results.append((yield from command_steps(route, request.commands[0], deadline, options, by_shard=by_shard)))
            else:
                results.append(_results_of(request)[0])
        if NotReached in map(type, results) and time.monotonic() < deadline.at:
            pauses += 1
            yield from pause(pauses, deadline, Unavailable(str(results[0])))
            continue
        detours += 1
        is_wider = type(results[0]) is Wider
        if detours > _TRIES_MAX or not all(isinstance(result, Moved | Wider) for result in results):
            break
        # Nothing of it was executed.
        route.forget()
        yield from route.prepare(deadline)
    unknown = next((result for result in results if isinstance(result, OutcomeUnknown)), None)
    if unknown is not None:
        raise unknown
    result = planned.merge(results)
    if isinstance(result, ResponseError):
        raise result
    return result


def _has_keys(args: Args) -> bool:
    return bool(keys_in(lookup(args[0]), args))


def _wait_steps(route: LocalRoute | RouterRoute, args: Args, deadline: Deadline) -> Generator[Step, Any, int]:
    """WAIT replicas timeout_ms: how many replicas have everything that was written before, on every shard."""
    try:
        replicas, timeout_ms = (int(part) for part in args[1:])
    except ValueError:
        raise CommandFailed("ERR", "WAIT takes a number of replicas and a timeout in ms") from None
    left_ms = max(1, int((deadline.at - time.monotonic()) * 1000) - WAIT_MARGIN_MS)
    # 0 is "as long as it takes", which here is as long as the call may.
    timeout_ms = min(timeout_ms or left_ms, left_ms)
    if route.write_slots.forwarded:
        return (yield from _forwarded_wait_steps(route, args, replicas, timeout_ms, deadline))
    payload = encode_control("wait", {"replicas": replicas, "timeout_ms": timeout_ms})
    slots = route.slots
    requests = [Request(shard, slot, frames.CONTROL, payload, plan=slots.tag) for shard, slot in enumerate(slots.slot_of)]
    yield from exchange(route, requests, deadline)
    if any(type(request.outcome) is StalePlan for request in requests):
        yield from await_new_map(route, slots, deadline, writes=False)
        return (yield from _wait_steps(route, args, deadline))
    answers = []
    for request in requests:
        if not isinstance(request.outcome, bytes):
            assert request.outcome is not None
            raise request.outcome
        answers.append(int(decode_results(request.outcome)[0]))
    return min(answers)


def _forwarded_wait_steps(route: LocalRoute | RouterRoute, args: Args, replicas: int, timeout_ms: int, deadline: Deadline) -> Generator[Step, Any, int]:
    """WAIT for the primary's replicas. Control calls are not forwarded, so each shard gets a batch that asks for acknowledgements.

    A reply says only that there were enough, so the result is at most `replicas`.
    """
    slots = route.write_slots
    replicas = min(max(0, replicas), REPLICAS_MAX)
    payload = encode_options({"ack": replicas, "ack_timeout_ms": timeout_ms}) + encode_commands([("PING",)])
    requests = [Request(shard, slot, frames.OPTIONS, payload, plan=slots.tag) for shard, slot in enumerate(slots.slot_of)]
    yield from exchange(route, requests, deadline)
    if any(type(request.outcome) is StalePlan for request in requests):
        yield from await_new_map(route, slots, deadline, writes=True)
        return (yield from _wait_steps(route, args, deadline))
    for request in requests:
        if isinstance(request.outcome, NotReplicated):
            replicas = min(replicas, request.outcome.acknowledged)
        elif isinstance(request.outcome, ShmcacheError):
            raise request.outcome
    return replicas


def _with_options(flags: int, payload: bytes, options: RequestOptions) -> tuple[int, bytes]:
    front = options.for_reads if flags & frames.READ_ONLY else options.for_writes
    return (flags | frames.OPTIONS, front + payload) if front else (flags, payload)


def one_request(shard: int, slot: int, args: Args, options: RequestOptions = NO_OPTIONS, tag: int = 0, *, as_write: bool = False) -> Request:
    """A message with one command. `tag`: of the slot map that it depends on."""
    commands = (args,)
    flags = request_flags(commands, only_reads=args[0] in READ_ONLY and not as_write)
    flags, payload = _with_options(flags, encode_commands(commands), options)
    return Request(shard, slot, flags, payload, commands, plan=tag)


def sole_result(request: Request) -> Any:
    """The raw result of a sole request's command. Raises ShmcacheError."""
    result = _results_of(request)[0]
    if isinstance(result, ShmcacheError):
        raise result
    return result


def _results_of(request: Request) -> list[Any]:
    """The results of one message, errors in their places. Raises its failure."""
    outcome = request.outcome
    if isinstance(outcome, bytes):
        results = decode_results(outcome)
        if len(results) == len(request.commands):
            return _with_doubts(request.commands, results) if request.may_have_happened else results
        raise ShmcacheError(f"the reply has {len(results)} results for {len(request.commands)} commands")
    assert outcome is not None
    raise outcome


_NOT_NOW = (ReadOnly, Moved, OutOfMemory, ShardFull, WrongType)
"""Errors of a command that another moment would not have brought."""


def _with_doubts(commands: Sequence[Args], results: list[Any]) -> list[Any]:
    """Results of a message that was sent twice: a write that was refused the second time may have happened the first."""
    return [
        refusal_error(result, may_have_happened=True) if isinstance(result, _NOT_NOW) and command[0] not in READ_ONLY else result
        for command, result in zip(commands, results, strict=True)
    ]


def batch_results(request: Request) -> list[Any]:
    """Raw results of one batch, errors in their places: its own if it failed as a whole."""
    try:
        return _results_of(request)
    except ShmcacheError as error:
        # The shards answer for themselves: what happened on the others stays visible.
        return [error] * len(request.commands)


def pipeline_steps(
    route: LocalRoute | RouterRoute,
    commands: Sequence[Args],
    deadline: Deadline,
    options: RequestOptions = NO_OPTIONS,
    *,
    is_last: bool = False,
    by_shard: bool = False,
) -> Generator[Step, Any, list[Any]]:
    """Run many commands, shards in parallel, each shard's in order; raw results, errors in their places. `by_shard`: as in `plan`."""
    yield from route.prepare(deadline)
    slots = slots_for(route, commands)
    if slots.reaches and len(runs := _runs(commands, slots)) > 1:
        found: list[Any] = []
        for run in runs:
            answers = yield from pipeline_steps(route, run, deadline, options, is_last=is_last)
            found += answers
            if WrongSet in map(type, answers):
                return found + [held_back()] * (len(commands) - len(found))
        return found
    # Split by the primary's slots, all of it goes there, its reads too: here they would not be one shard's.
    with_reads = not slots.forwarded
    batches, merges = group(commands, slots, by_shard=by_shard)
    if slots.forwarded and any(type(merge) is CrossSlot for merge, _ in merges or ()) and (yield from is_outdated(route, slots, deadline)):
        return (yield from pipeline_steps(route, commands, deadline, options, is_last=is_last, by_shard=by_shard))
    results: list[Any] = [None] * sum(len(batch.places) for batch in batches)
    stale: dict[int, Args] = {}
    # Messages of one shard go out one after the other, so that a retry cannot overtake its successor.
    queues = [list(split(batch, batch_bytes(route))) for batch in batches]
    while queues:
        sent = [queue.pop(0) for queue in queues]
        requests = [batch_request(batch, options, slots, with_reads=with_reads) for batch in sent]
        yield from exchange(route, requests, deadline)
        for batch, request, queue in zip(sent, requests, queues, strict=True):
            if type(request.outcome) is StalePlan:
                stale.update(pair for unsent in (batch, *queue) for pair in zip(unsent.places, unsent.commands, strict=True))
                queue.clear()
                continue
            answers = batch_results(request)
            for place, answer in zip(batch.places, answers, strict=True):
                results[place] = answer
            if queue and WrongSet in map(type, answers):
                error = held_back()
                for place in chain.from_iterable(unsent.places for unsent in queue):
                    results[place] = error
                queue.clear()
        queues = [queue for queue in queues if queue]
    if stale:
        merges = merges or [(None, [place]) for place in range(len(commands))]
        again = _to_send_again(commands, merges, stale, results)
        try:
            yield from await_new_map(route, slots, deadline, writes=not {command[0] for command in commands} <= _LOCAL_IN_BATCHES)
            answers = (yield from pipeline_steps(route, list(again.values()), deadline, options, is_last=is_last, by_shard=by_shard)) if again else []
        except ShmcacheError as error:
            answers = [error] * len(again)
        for place, answer in zip(again, answers, strict=True):
            results[place] = answer
    if merges is not None:
        results = [merged(merge, results, places) for merge, places in merges]
    if not is_last and has_moved(results):
        results = yield from moved_steps(route, commands, results, deadline, options, by_shard=by_shard)
    return results


def held_back() -> WrongSet:
    """The result of commands behind a refused one. They could overtake its retry if they were sent."""
    return WrongSet(WrongSet.default_code, "not executed: an earlier command belongs to another replica set")


def _to_send_again(commands: Sequence[Args], merges: "list[Merge]", stale: dict[int, Args], results: list[Any]) -> dict[int, Args]:
    """What a pipeline has to plan again, in order, by the place of its result. `stale`: the parts that were not executed. Adjusts `merges` and `results`."""
    again: dict[int, Args] = {}
    for number, (command, (_, places)) in enumerate(zip(commands, merges, strict=True)):
        refused = [place for place in places if place in stale]
        if not refused:
            continue
        if len(refused) == len(places):
            again[refused[0]], merges[number] = command, (None, refused[:1])
        elif _has_keys(command):
            again.update((place, stale[place]) for place in refused)
        else:
            # Later commands have run in the other shards, and repeating a flush would undo them.
            results[refused[0]] = OutcomeUnknown(f"the slot map changed during {command[0]}: only some shards have executed it")
    return again


_NOBODY: Final = -2
"""No shard, and not that of commands with keys of one shard either."""


def _runs(commands: Sequence[Args], slots: SlotMap) -> list[list[Args]]:
    """Commands that may go out together. One over several shards waits for those before it, and those behind it wait for it."""
    runs: list[list[Args]] = [[]]
    home = -1
    """The shard that carries out the last run, if that is over several, and the next command can join it."""
    for command in commands:
        shard, begins_again = -1, False
        if command[0] not in SINGLE_KEY:
            with contextlib.suppress(ResponseError):
                planned = plan(command, slots)
                shard = planned.parts[0].shard if planned.is_across else -1
                # If it needs more than its keys say, the first shard is asked: nothing may have been done behind it.
                begins_again = (shard > 0 and may_reach_further(command, slots)) or (shard == 0 and command[0] in FLUSHES)
        if (shard != home or begins_again) and runs[-1]:
            runs.append([])
        home = _NOBODY if begins_again else shard
        runs[-1].append(command)
    return runs


def slots_for(route: LocalRoute | RouterRoute, commands: Sequence[Args]) -> SlotMap:
    """By which commands that belong together are divided."""
    return route.slots if {command[0] for command in commands} <= _LOCAL_IN_BATCHES else route.write_slots


def has_moved(results: list[Any]) -> bool:
    """Whether a shard was asked that does not own a command's slot, or does not reach all that it needs."""
    return not _ELSEWHERE.isdisjoint(map(type, results))


def moved_steps(
    route: LocalRoute | RouterRoute,
    commands: Sequence[Args],
    results: list[Any],
    deadline: Deadline,
    options: RequestOptions = NO_OPTIONS,
    *,
    by_shard: bool = False,
) -> Generator[Step, Any, list[Any]]:
    """`results` without those that say MOVED: these commands were not executed, and are sent once more.

    Slots that have moved: only among commands with one key. All of one key have met the same shard, so their order stays. Else the next call will do better.
    Replies that filled a message: all that follow were not executed, and are sent as long as some of them are answered.
    """
    found, is_refused = list(results), WrongSet in map(type, results)
    for place, result in enumerate(results):
        if type(result) in (Wider, NotReached) and not is_refused:
            try:
                found[place] = yield from command_steps(route, commands[place], deadline, options, by_shard=by_shard, is_wider=type(result) is Wider)
            except ShmcacheError as error:
                found[place], is_refused = error, type(error) is WrongSet
    while not is_refused and (places := [place for place, result in enumerate(found) if type(result) is Moved]):
        is_full = found[places[0]].message.startswith("not executed")
        if not is_full:
            route.forget()
            if not SINGLE_KEY.issuperset({command[0] for command in commands}):
                break
        again = yield from pipeline_steps(route, [commands[place] for place in places], deadline, options, is_last=True, by_shard=by_shard)
        for place, result in zip(places, again, strict=True):
            found[place] = result
        is_refused = WrongSet in map(type, again)
        if not is_full or type(again[0]) is Moved:
            break
    return [held_back() if type(result) in _ELSEWHERE else result for result in found] if is_refused else found


_TRIES_MAX: Final = 2
"""Of a command that says each time that another shard is to be asked."""
_ELSEWHERE: Final = frozenset({Moved, Wider, NotReached})
Merge = tuple[Plan | ResponseError | None, Sequence[int]]
"""How a command's results become one: merged by its plan, the only one, or an error that needed no server."""


def merged(merge: Plan | ResponseError | None, results: list[Any], places: Sequence[int]) -> Any:
    if merge is None:
        return results[places[0]]
    if isinstance(merge, ResponseError):
        return merge
    answers = [results[place] for place in places]
    broken = next((answer for answer in answers if isinstance(answer, ShmcacheError)), None)
    return broken if broken is not None else merge.merge(answers)


def batch_request(batch: Batch, options: RequestOptions, slots: SlotMap, *, with_reads: bool, transaction: bool = False) -> Request:
    """`slots`: the map that it was planned with. `with_reads`: a batch that only reads is one."""
    names = {command[0] for command in batch.commands}
    flags = frames.TRANSACTION if transaction else 0
    if transaction and any(type(command[-1]) is dict for command in batch.commands):
        # The worker's Python is told for whom, or in which database.
        flags |= frames.SCRIPTS
    flags |= request_flags(batch.commands, only_reads=with_reads and names <= READ_ONLY)
    payload = encode_commands(batch.commands) if batch.payload is None else batch.payload
    flags, payload = _with_options(flags, payload, options)
    return Request(batch.shard, batch.slot, flags, payload, batch.commands, plan=slots.tag)


def group(commands: Sequence[Args], slots: SlotMap, *, by_shard: bool = False) -> tuple[list[Batch], list[Merge] | None]:
    """Commands by shard, and how results make up the commands' results; None: one each, in order.

    A command that cannot be planned (unknown, keys of several slots; `by_shard`: of several shards) fails in its place, as on a server.
    """
    if SINGLE_KEY.issuperset({command[0] for command in commands}) and min(map(len, commands)) > 1:
        return _group_by_key(commands, slots), None
    batches: dict[int, Batch] = {}
    merges: list[Merge] = []
    place = 0
    key_slots = iter(slots_of_keys([c[1] for c in commands if c[0] in SINGLE_KEY and len(c) > 1]))
    for command in commands:
        merge: Plan | ResponseError | None = None
        if command[0] in SINGLE_KEY and len(command) > 1:
            slot = next(key_slots)
            parts = [(slots.shard_of[slot], slot, command)]
        else:
            try:
                merge = plan(command, slots, by_shard=by_shard)
                parts = [(part.shard, part.slot, part.args) for part in merge.parts]
            except ResponseError as error:
                merge, parts = error, []
        for shard, slot, args in parts:
            batch = batches.get(shard)
            if batch is None:
                batch = batches[shard] = Batch(shard, slot, [], [])
            batch.commands.append(args)
            batch.places.append(place)
            place += 1
        merges.append((merge, range(place - len(parts), place)))
    return list(batches.values()), merges


def _group_by_key(commands: Sequence[Args], slots: SlotMap) -> list[Batch]:
    """As `group`, for commands that all have one key."""
    batches: dict[int, Batch] = {}
    shard_of = slots.shard_of
    for place, slot in enumerate(slots_of_keys([command[1] for command in commands])):
        shard = shard_of[slot]
        batch = batches.get(shard)
        if batch is None:
            batch = batches[shard] = Batch(shard, slot, [], [])
        batch.commands.append(commands[place])
        batch.places.append(place)
    return list(batches.values())


def _size(command: Args) -> int:
    return 16 + sum(len(part) if type(part) is not int else 9 for part in command)


def split(batch: Batch, bytes_max: int) -> list[Batch]:
    """A batch as batches within the limits; one larger command is a batch by itself."""
    if len(batch.commands) <= BATCH_COMMANDS_MAX:
        batch.payload = encode_commands(batch.commands)
        if len(batch.payload) <= bytes_max:
            return [batch]
    pieces = []
    current = Batch(batch.shard, batch.slot, [], [])
    size = 0
    for command, place in zip(batch.commands, batch.places, strict=True):
        more = _size(command)
        full = len(current.commands) == BATCH_COMMANDS_MAX or size + more > bytes_max
        if current.commands and full:
            pieces.append(current)
            current, size = Batch(batch.shard, batch.slot, [], []), 0
        current.commands.append(command)
        current.places.append(place)
        size += more
    return [*pieces, current]
