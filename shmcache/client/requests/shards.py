"""Commands and pipelines for the shards of one instance: the retry loop's planner for them. No I/O."""

import math
import time
from collections.abc import Generator, Iterable, Sequence
from dataclasses import dataclass
from functools import reduce
from itertools import chain
from operator import and_
from typing import Any, Final

from ...errors import (
    NO_FUNCTION,
    CommandFailed,
    NotReached,
    NotReplicated,
    ResponseError,
    ShmcacheError,
    StalePlan,
    Unavailable,
    Wider,
    WrongSet,
)
from ...limits import CLIENT_POLL_MS, FSYNC_POLL_MS, REPLICAS_MAX, WAIT_MARGIN_MS
from ...protocol.commands import READ_ONLY, SINGLE_KEY, Args, SlotMap, scans_primary, slot_of_key
from ...protocol.wire import frames
from ...protocol.wire.codec import encode_commands, encode_control, encode_options
from ..routing.exchange import Deadline, Receive, Request, Step, Steps, batch_bytes, exchange, pause, sole
from ..routing.routes import AnyRoute
from ..transport.lines import Rest
from . import administration
from .batches import Batch, Results, batch_request, batch_results, group, split
from .options import NO_OPTIONS, RequestOptions
from .ordering import shard_runs, shard_waves
from .retry import RULES, Planning, Refresh, Wave, held_back, in_place, only_result, run_steps

_OF_SCRIPT_CACHE: Final = frozenset({"SCRIPT", "EVALSHA_RO", "FCALL_RO"})
_LOCAL_IN_BATCHES: Final = READ_ONLY - {"SCRIPT", "EVALSHA_RO"}
"""A forwarding replica answers a batch of these by itself. The primary's script cache is the complete one."""
_WAITAOF_ON_REPLICA: Final = "WAITAOF cannot be used with replica instances: connect to the primary"
_NO_SLOTS: Final = SlotMap((), ())


@dataclass
class ShardPlanner:
    """Plans a pipeline: the shards work in parallel, each on its commands in order."""

    route: AnyRoute
    deadline: Deadline
    options: RequestOptions = NO_OPTIONS
    writes: bool = True
    """Whether the last wave went where writes go: to the primary, if this instance forwards them."""
    slots: SlotMap = _NO_SLOTS
    """The map of the last wave."""
    refusals = frozenset(RULES.keys() - {WrongSet})

    def steps(self, commands: Sequence[Args], rest: Rest | None = None) -> Results:
        """`rest`: the native dispatcher has sent the first commands."""
        sent = None if rest is None else Wave(commands[: rest.count], self.resume(rest, commands))
        return run_steps(self, commands, sent, self.options.retry_writes)

    def choose_slots(self, commands: Sequence[Args]) -> SlotMap:
        self.writes = (
            self.go_with_writes(commands)
            or self.route.reads_at_primary(commands)
            or any(map(scans_primary, commands))
        )
        self.slots = self.route.write_slots if self.writes else self.route.slots
        return self.slots

    def go_with_writes(self, commands: Sequence[Args]) -> bool:
        return not {command[0] for command in commands} <= _LOCAL_IN_BATCHES

    def request(self, batch: Batch) -> Request:
        # Reads that were divided by the primary's slots go there, too.
        return batch_request(batch, self.options, self.slots.tag, is_forwarded=self.slots.forwarded)

    def plan(self, units: list[Any], at_first: bool) -> Planning:
        yield from self.route.prepare(self.deadline)
        slots = self.choose_slots(units)
        if len(units) > 1 and len(runs := shard_runs(units, slots)) > 1:
            return runs
        if at_first:
            return Wave(units, self.send_whole(slots.slot_of[0], units))
        batches, parts, merges = group(units, slots)
        if ordered := shard_waves(units, batches, merges):
            return ordered if len(ordered) > 1 else self._joined(units, batches)
        return Wave(parts, self._send(batches, len(parts)), merges)

    def _joined(self, commands: list[Args], batches: list[Batch]) -> Wave | list[int]:
        """One frame for the lowest shard, or else the lengths of runs that fit into a frame."""
        lowest = min(batches, key=lambda batch: batch.shard)
        whole = Batch(lowest.shard, lowest.slot, commands, list(range(len(commands))))
        if len(pieces := split(whole, batch_bytes(self.route))) > 1:
            return [len(piece.commands) for piece in pieces]
        return Wave(commands, self._send_frame(whole))

    def send_whole(self, slot: int, commands: list[Args]) -> Results:
        return self._send_frame(Batch(self.slots.shard_of[slot], slot, commands, []))

    def _send_frame(self, batch: Batch) -> Results:
        request = self.request(batch)
        yield from exchange(self.route, [request], self.deadline)
        return batch_results(request)

    def _send(self, batches: list[Batch], parts: int) -> Results:
        """The frames of one shard go out one after the other, so that none overtakes a refused one."""
        results: list[Any] = [None] * parts
        queues = [split(batch, batch_bytes(self.route)) for batch in batches]
        while queues:
            sent = [queue.pop(0) for queue in queues]
            requests = list(map(self.request, sent))
            yield from exchange(self.route, requests, self.deadline)
            for batch, request, queue in zip(sent, requests, queues, strict=True):
                answers = batch_results(request)
                for place, answer in zip(batch.places, answers, strict=True):
                    results[place] = answer
                if queue and (refusal := _refusal_of_successors(answers)):
                    for place in chain.from_iterable(unsent.places for unsent in queue):
                        results[place] = refusal
                    queue.clear()
            queues = list(filter(None, queues))
        return results

    def resume(self, rest: Rest, commands: Sequence[Args]) -> Results:
        """The results of all commands that the native dispatcher has sent."""
        self.writes, requests = self.go_with_writes(commands), []
        for sent in rest.sent:
            target, self.slots = sent.known
            request = self.request(Batch(sent.shard, sent.slot, [commands[at] for at in sent.places], []))
            if sent.number:
                request.number = sent.number
                request.is_sent(target, self.deadline.at - self.deadline.timeout)
            requests.append(request)
        yield from exchange(self.route, requests, self.deadline)
        # The retry loop executes the deferred reads, after any earlier write that it has to repeat.
        deferred = NotReached(NotReached.default_code, "not executed: it waits for earlier commands")
        results = [deferred if one is ... else one for one in rest.done]
        results += [None] * (rest.count - len(results))
        # A router's deferred reads come last. They may have overtaken any command that is sent again.
        is_in_order = True
        for sent, request in zip(rest.sent, requests, strict=True):
            found = batch_results(request)
            is_in_order &= request.number == sent.number and not any(
                isinstance(one, Exception) for one in found
            )
            for place, result in zip(sent.places, found, strict=True):
                results[place] = deferred if sent.is_deferred and not is_in_order else result
        return results

    def refresh(self, what: Refresh, error: ResponseError, parts: list[int], attempt: int) -> Iterable[Step]:
        if what is Refresh.SLOT_MAP:
            self.route.forget()
        elif what is Refresh.PAUSE and attempt > 1:
            yield from pause(attempt - 1, self.deadline, Unavailable(error.message))
        elif what is Refresh.NEW_SLOT_MAP and not (yield from self.is_outdated()):
            # A replica learns the map of its primary only with the next handshake. The unit is sent again
            # in any case: after a failover, the new primary's map can equal the one that was refused.
            changing = Unavailable(f"the slot map of {self.route.where} is changing; not executed")
            yield from pause(attempt, self.deadline, changing)

    def is_outdated(self) -> Generator[Step, Any, bool]:
        """Fetch the slot map, and tell whether it differs from that of the last wave."""
        self.route.forget()
        yield from self.route.prepare(self.deadline)
        return (self.route.write_slots if self.writes else self.route.slots).tag != self.slots.tag


def _refusal_of_successors(answers: list[Any]) -> ResponseError | None:
    """The result of a shard's unsent commands, if its last frame has a refusal."""
    refusal = next((answer for answer in answers if type(answer) in RULES), None)
    if type(refusal) is Wider:
        return NotReached(NotReached.default_code, "not executed: an earlier command has to be repeated")
    return held_back() if type(refusal) is WrongSet else refusal


class CommandPlanner(ShardPlanner):
    """Plans a single command. The caller sets `writes`."""

    def go_with_writes(self, commands: Sequence[Args]) -> bool:
        return self.writes

    def request(self, batch: Batch) -> Request:
        """The frame of a command with one key names the key's slot, so it fits every slot map."""
        tag = 0 if batch.commands[0][0] in SINGLE_KEY else self.slots.tag
        return batch_request(batch, self.options, tag, is_forwarded=self.slots.forwarded)

    def plan(self, units: list[Any], at_first: bool) -> Planning:
        if at_first or units[0][0] not in SINGLE_KEY or len(units[0]) < 2:
            return (yield from super().plan(units, at_first))
        yield from self.route.prepare(self.deadline)
        self.choose_slots(units)
        return Wave(units, self.send_whole(slot_of_key(units[0][1]), units))


class _Wait(CommandPlanner):
    """WAIT replicas timeout_ms: the number of replicas that have all earlier writes of every shard."""

    def plan(self, units: list[Any], at_first: bool) -> Planning:
        yield from self.route.prepare(self.deadline)
        self.writes = True
        return Wave(units, in_place(self._ask(units[0], self.choose_slots(units))))

    def _ask(self, args: Args, slots: SlotMap) -> Steps:
        try:
            replicas, timeout_ms = (int(part) for part in args[1:])
        except ValueError:
            raise CommandFailed("ERR", "WAIT takes a number of replicas and a timeout in ms") from None
        if timeout_ms < 0:
            raise CommandFailed("ERR", "timeout is negative")
        left_ms = max(1, int((self.deadline.at - time.monotonic()) * 1000) - WAIT_MARGIN_MS)
        # 0 means no limit but the call's own.
        timeout_ms = min(timeout_ms or left_ms, left_ms)
        if slots.forwarded:
            # Control calls are not forwarded, so a batch asks for the acknowledgements. Its reply says only
            # that there were enough, so the result is at most `replicas`.
            replicas = min(max(0, replicas), REPLICAS_MAX)
            flags = frames.OPTIONS | frames.MAY_BE_LATE
            options = {"ack": replicas, "ack_timeout_ms": timeout_ms}
            payload = encode_options(options) + encode_commands([("PING",)])
        else:
            flags, self.writes = frames.CONTROL, False
            payload = encode_control("wait", {"replicas": replicas, "timeout_ms": timeout_ms})
        requests = [Request(*place, flags, payload, plan=slots.tag) for place in enumerate(slots.slot_of)]
        yield from exchange(self.route, requests, self.deadline)
        counts = []
        for request in sorted(requests, key=lambda request: type(request.outcome) is not StalePlan):
            if slots.forwarded and isinstance(request.outcome, NotReplicated):
                counts.append(min(replicas, request.outcome.acknowledged))
            elif isinstance(request.outcome, ShmcacheError):
                raise request.outcome
            else:
                counts.append(replicas if slots.forwarded else int(sole(request)))
        return min(counts)


class _WaitAof(_Wait):
    """WAITAOF numlocal numreplicas timeout_ms. An fsync takes milliseconds, so the client polls."""

    def _ask(self, args: Args, slots: SlotMap) -> Steps:
        try:
            local, replicas, timeout_ms = (int(part) for part in args[1:])
        except ValueError:
            local = replicas = timeout_ms = -1
        if local not in (0, 1) or replicas < 0 or timeout_ms < 0:
            raise CommandFailed("ERR", "WAITAOF takes 0 or 1, a number of replicas and a timeout in ms")
        if slots.forwarded:
            raise CommandFailed("ERR", _WAITAOF_ON_REPLICA)
        self.writes, began = False, time.monotonic()
        until = min(began + (timeout_ms / 1000 or math.inf), self.deadline.at - WAIT_MARGIN_MS / 1000)
        marks = [None] * len(slots.slot_of)
        while True:
            found = yield from self._poll(slots, marks)
            marks = [shard["mark"] for shard in found]
            if any(shard["is_replica"] for shard in found):
                raise CommandFailed("ERR", _WAITAOF_ON_REPLICA)
            if local and any(shard["local"] is None for shard in found):
                raise CommandFailed(
                    "ERR", "WAITAOF cannot be used when numlocal is set but appendonly is disabled."
                )
            rows = reduce(and_, (shard["rows"] for shard in found))
            counts, now = [int(all(shard["local"] for shard in found)), rows.bit_count()], time.monotonic()
            if (counts[0] >= local and counts[1] >= replicas) or now >= until:
                return counts
            pause_s = min(max((now - began) / 4, FSYNC_POLL_MS / 1000), CLIENT_POLL_MS / 1000)
            yield Receive(min(until, now + pause_s))

    def _poll(self, slots: SlotMap, marks: list[Any]) -> Steps:
        requests = [
            Request(shard, slot, frames.CONTROL, encode_control("fsyncs", {"mark": mark}), plan=slots.tag)
            for shard, (slot, mark) in enumerate(zip(slots.slot_of, marks, strict=True))
        ]
        yield from exchange(self.route, requests, self.deadline)
        for request in requests:
            if type(request.outcome) is StalePlan:
                raise request.outcome
        return [sole(request) for request in requests]


_WAITS: Final = {"WAIT": _Wait, "WAITAOF": _WaitAof}


def command_steps(
    route: AnyRoute, args: Args, deadline: Deadline, options: RequestOptions = NO_OPTIONS
) -> Steps:
    """The raw result of one command. Raises ShmcacheError."""
    name = args[0]
    if name in administration.COMMANDS:
        yield from route.prepare(deadline)
        return (yield from administration.administration_steps(route, args, deadline, options.retry_writes))
    planner = _WAITS.get(name, CommandPlanner)(route, deadline, options, name not in READ_ONLY)
    results = yield from run_steps(planner, [args], None, options.retry_writes)
    if name in _OF_SCRIPT_CACHE and _needs_primary(route, name, results[0]):
        planner.writes = True
        results = yield from run_steps(planner, [args])
    return only_result(results)


def _needs_primary(route: AnyRoute, name: str, result: Any) -> bool:
    """A forwarding replica has a script cache of its own, and gets function libraries a moment late."""
    if route.known is None or not route.write_slots.forwarded:
        return False
    if isinstance(result, ResponseError):
        return result.code == "NOSCRIPT" or result.reason == NO_FUNCTION
    return name == "SCRIPT" and not isinstance(result, ShmcacheError)
