"""The way to the shards: what many connections want of one shard goes in one message, the next when its reply has come.

Each connection keeps to one of the two lanes to a shard. One message at a time then keeps its order without any bookkeeping, also when a worker is
killed and messages are sent again; and while the worker is at the message of one lane, its last replies go out and the next requests come in for the other.
Whatever comes meanwhile is the next batch, so that a busy shard gets larger messages, not more of them.
"""

import asyncio
import math
import time
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final, Protocol

from ...client.exchange import (
    Patience,
    Reply,
    Request,
    Target,
    answers,
    batch_bytes,
    exchange,
    refuse_too_large,
)
from ...client.hub import HubRoute
from ...client.loop import Channel, LoopChannels
from ...client.policy import Next, silence_error
from ...client.routes import LocalRoute
from ...client.session import BATCH_COMMANDS_MAX, batch_results, has_moved, moved_steps
from ...errors import CacheTimeout, NotReached, OutcomeUnknown, ShmcacheError, Wider
from ...limits import RESP_REVIEW_MS, RESP_TIMEOUT_S
from ...protocol import frames
from ...protocol.codec import encode_commands
from ...protocol.commands import READ_ONLY, is_repeatable, request_flags
from .groups import Group, PackedGroup, Taker
from .packed import PackedItem, Runs, apart, distribute, payload_of, runs_of

_ALONE: Final = (Group, PackedGroup)
"""What does not go together with others."""
_clock = time.monotonic
_AGAIN_S: Final = 0.005
"""Before shards that could not be held together are asked again."""
_GATHER_TURNS_MAX: Final = 4
"""Turns of the loop that a message waits while more comes. Measured: a third less work for the worker without pipelining."""


class Sink(Taker, Protocol):
    """The same, if they may also come one by one."""

    def at(self, number: int) -> "Sink":
        """Where the result of one of them goes, by itself."""


Item = tuple[list[Any], Sink, int]
"""Commands of one connection for one shard, their sink, a slot of the shard."""


def _apart(items: list[Item]) -> list[Item]:
    """The same commands, each an item of its own."""
    found: list[Item] = []
    for commands, sink, slot in items:
        if len(commands) == 1:
            found.append((commands, sink, slot))
        else:
            found += [([command], sink.at(number), slot) for number, command in enumerate(commands)]
    return found


def _commands(items: list[Item]) -> list[Any]:
    """Of all items, in order."""
    return items[0][0] if len(items) == 1 else [command for item in items for command in item[0]]


class Lanes:
    """All lanes of one gateway."""

    def __init__(
        self, route: LocalRoute | HubRoute, loop: asyncio.AbstractEventLoop, delivered: Callable[[], None], abandoned: Callable[[], None], log: Any
    ) -> None:
        """`delivered` is called after results have been given to their sinks; `abandoned` if some will never come, by a bug of ours."""
        self.route, self.loop, self.delivered, self.log = route, loop, delivered, log
        self._abandoned = abandoned
        self.channels = LoopChannels(speaks_for_many=True)
        self._lanes: tuple[dict[int, _Lane], ...] = ({}, {})
        """By side, then by shard."""
        self._due: list[_Lane] = []
        self._added = self._gathered = self._turns = 0
        """Items so far; those at the last look; turns of the loop that the due lanes have waited."""
        self._reviewing = False
        self.batches = self.commands = 0
        self.tasks: set[asyncio.Task[None]] = set()
        self.busy_s = float("inf")
        """A script that runs for longer is told of: `is_busy`, and `busy_changed` is called."""
        self._scripts: list[float] = []
        """Since when scripts run beside the lanes."""
        self.is_busy = False
        self.busy_changed: Callable[[], None] = lambda: None
        self.has_script_since: Callable[[float], bool] = lambda moment: True
        """Whether a single script has been running since then: a message may have many."""
        self.others_wait_since: Callable[[], float] = lambda: math.inf
        """Since when messages that others have sent wait for their replies."""
        self.slow_s = float("inf")
        """Messages that take longer are told to `slow`."""
        self.slow: Callable[[float, int, list[tuple[int, Any]]], None] = lambda seconds, request, items: None
        self.waited_s = 0.0
        """For replies of workers, all messages together."""
        self.settle: Callable[[], asyncio.Future[None] | None] = lambda: None
        """Asked before replies go out: when it is done they may."""
        self.reroute: Callable[[Sequence[Any], list[Any]], Awaitable[list[Any]]] | None = None
        """In a cluster: given a batch and its results, some of which may still say MOVED, it returns the final ones."""

    def add(self, shard: int, slot: int, commands: list[Any], sink: Sink, side: int = 0) -> None:
        """Send commands with what else goes to that shard in this turn of the loop. At most BATCH_COMMANDS_MAX. `side`: the connection's."""
        lane = self._lanes[side].get(shard) or self._open(shard, side)
        lane.queue.append((commands, sink, slot))
        if not lane.is_due:
            self._call(lane)

    def add_packed(self, shard: int, item: PackedItem, side: int = 0) -> None:
        """The same for what is packed already."""
        lane = self._lanes[side].get(shard) or self._open(shard, side)
        self._added += 1
        lane.queue.append(item)
        if not lane.is_due:
            self._call(lane)

    def take_over(self, shard: int, item: PackedItem, answer: Reply | bytes | None, *, is_taken: bool = True) -> None:
        """Go on with an item that was sent by somebody else: to its results, some of which have to be asked for elsewhere; to what its worker said
        instead of results; or None: to nothing, and nothing will come. `is_taken`: it may have been executed all the same."""
        _Lane(self, shard, 0).take_over(item, answer, is_taken)

    def add_group(self, shard: int, group: Group) -> None:
        """Send a message of its own. Its connection waits for nothing else."""
        lane = self._lanes[0].get(shard) or self._open(shard, 0)
        lane.queue.append(group)
        if not lane.is_due:
            self._call(lane)

    def _open(self, shard: int, side: int) -> "_Lane":
        lane = self._lanes[side][shard] = _Lane(self, shard, side)
        return lane

    def _call(self, lane: "_Lane") -> None:
        lane.is_due = True
        if lane.request is None:
            self._due.append(lane)
            if len(self._due) == 1:
                self.loop.call_soon(self._send_due)

    def _send_due(self) -> None:
        # As long as each turn of the loop brings more, more is coming: a message costs as much as some ten commands.
        if self._added != self._gathered and self._turns < _GATHER_TURNS_MAX:
            self._gathered = self._added
            self._turns += 1
            self.loop.call_soon(self._send_due)
            return
        self._turns = 0
        due, self._due = self._due, []
        for lane in due:
            if lane.request is None:
                self.guard(lane, lane.send)

    def guard(self, lane: "_Lane", step: Callable[..., None], *arguments: Any) -> None:
        """A lane that stopped half way would keep its clients waiting for ever: give it up, and begin another."""
        try:
            step(*arguments)
        except Exception:
            self.log.exception("a connection to a worker failed", shard=lane.shard)
            self._lanes[lane.side].pop(lane.shard, None)
            self._abandoned()

    def review_later(self) -> None:
        """Look after a while whether the workers that messages were sent to are still there."""
        if not self._reviewing:
            self._reviewing = True
            self.loop.call_later(RESP_REVIEW_MS / 1000, self._review)

    def _review(self) -> None:
        self._reviewing = False
        waiting = [lane for side in self._lanes for lane in side.values() if lane.request is not None]
        self.note_busy()
        for lane in waiting:
            lane.review(_clock())
        if waiting or self._scripts or self.others_wait_since() < math.inf:
            self.review_later()

    def note_busy(self) -> None:
        """Look whether a script has been running for too long."""
        since = _clock() - self.busy_s
        runs = self.others_wait_since() <= since or any(begun <= since for begun in self._scripts) or any(lane.runs_script_since(since) for side in self._lanes for lane in side.values())
        is_busy = runs and self.has_script_since(since)
        if is_busy != self.is_busy:
            self.is_busy = is_busy
            self.busy_changed()

    def start(self, work: Any) -> None:
        task = self.loop.create_task(work)
        self.tasks.add(task)
        task.add_done_callback(self.tasks.discard)

    async def run(self, steps: Any) -> Any:
        """Carry out an exchange beside the lanes."""
        return await self.channels.run(steps)

    async def run_script(self, steps: Any) -> Any:
        """The same for a command that runs a script: clients are told if it takes long."""
        self._scripts.append(begun := _clock())
        self.review_later()
        try:
            return await self.run(steps)
        finally:
            self._scripts.remove(begun)
            if self.is_busy:
                self.note_busy()

    def close(self) -> None:
        for task in self.tasks:
            task.cancel()
        self.channels.close()


class _Lane:
    __slots__ = ("begun", "channel", "deadline", "endpoint", "has_packed", "header", "is_due", "items", "lanes", "queue", "recovering", "request", "runs", "shard", "side")

    def __init__(self, lanes: Lanes, shard: int, side: int) -> None:
        self.lanes, self.shard, self.side = lanes, shard, side
        self.queue: deque[Any] = deque()
        self.request: Request | None = None
        self.items: list[Any] | Group = []
        self.runs: Runs = []
        """Of packed items: the number of commands, and the form in which their results are wanted."""
        self.header = b""
        self.endpoint = ""
        self.channel: Channel | None = None
        """The one to `endpoint`."""
        self.begun = 0.0
        """When the message was made that is under way."""
        self.deadline = Patience.after(RESP_TIMEOUT_S)
        self.is_due = self.recovering = self.has_packed = False
        """`is_due`: it will look at its queue by itself; `has_packed`: so are some of the items."""

    def send(self) -> None:
        """Begin the next message."""
        route = self.lanes.route
        request = self._next(route) if self.queue else None
        if request is None:
            self.is_due = False
            return
        self.request, self.recovering = request, False
        self.begun, self.deadline = _clock(), Patience.after(RESP_TIMEOUT_S)
        if refuse_too_large(route, request):
            return self._finish()
        target = route.target(request.slot, request.flags)
        if target is not None:
            self.header = request.header(route, self.deadline.of_message(target), target.endpoint)
            # Noted before, because the reply may come from within the sending.
            request.is_sent(target, _clock())
            if self._channel(target.endpoint).send(request.number, self.header, request.payload, self):
                return self.lanes.review_later()
            request.sent_to, request.number = None, 0
        self._recover(None)

    def take_over(self, item: PackedItem, answer: Reply | bytes | None, is_taken: bool) -> None:
        """See `Lanes.take_over`."""
        route = self.lanes.route
        self.items, self.runs, self.has_packed = [item], runs_of([item]), True
        self.begun, self.deadline = _clock(), Patience.after(RESP_TIMEOUT_S)
        flags = frames.TRANSACTION if type(item) is PackedGroup else 0 if item.writes else _flags(route, [])
        request = self.request = Request(self.shard, item.slot, flags, payload_of([item]))
        if isinstance(answer, bytes):
            request.outcome = answer
            return self._finish()
        self._take_apart(request)
        if type(item) is not PackedGroup:
            # There may be a script among them.
            request.flags = _flags(route, request.commands)  # type: ignore[arg-type]
        if answer is not None:
            request.number = frames.request_id_of(answer.header)
            request.is_sent(route.target(item.slot, request.flags) or Target("", (0, 0)), self.begun)
        elif is_taken:
            request.may_have_happened = item.writes
            if isinstance(self.items, Group):
                # With somebody who is not there any more: that says what becomes of it.
                request.number = 1
                request.is_sent(Target("", (0, 0)), self.begun)
            elif not request.repeatable and not self._keep_repeatable():
                return
        self._recover(answer)

    def runs_script_since(self, moment: float) -> bool:
        """Whether its message has been with the worker since then, and has a script."""
        return self.request is not None and bool(self.request.flags & frames.SCRIPTS) and self.begun <= moment

    def _channel(self, endpoint: str) -> Channel:
        if endpoint != self.endpoint or self.channel is None or self.channel.refused:
            self.endpoint, self.channel = endpoint, self.lanes.channels.channel(endpoint)
        return self.channel

    def _next(self, route: LocalRoute | HubRoute) -> Request | None:
        """Take from the queue what fits in one message. None if nothing was left of it."""
        queue = self.queue
        self.has_packed = False
        if type(queue[0]) is Group:
            group = self.items = queue.popleft()
            return Request(self.shard, group.slot, group.flags, encode_commands(group.commands), group.commands)
        if type(queue[0]) is PackedGroup:
            items = self.items = [queue.popleft()]
            self.runs, self.has_packed = runs_of(items), True
            return Request(self.shard, items[0].slot, frames.TRANSACTION, payload_of(items))
        items = []
        count = 0
        has_packed = has_writes = False
        while queue and type(item := queue[0]) not in _ALONE:
            is_packed = type(item) is not tuple
            more = item.count if is_packed else len(item[0])
            if count and count + more > BATCH_COMMANDS_MAX:
                break
            items.append(queue.popleft())
            count += more
            if is_packed:
                has_packed = True
                has_writes = has_writes or item.writes
        payload = b""
        if has_packed:
            payload = payload_of(items)
            if len(payload) <= batch_bytes(route) or count == 1:
                self.items, self.runs, self.has_packed = items, runs_of(items), True
                # Also beside packed writes: there may be a script among them.
                flags = _flags(route, [command for item in items if type(item) is tuple for command in item[0]])
                flags &= ~frames.READ_ONLY if has_writes else ~0
                return Request(self.shard, items[0][2] if type(items[0]) is tuple else items[0].slot, flags, payload)
            items = apart(items)
        while True:
            commands = _commands(items)
            payload = encode_commands(commands)
            if len(payload) <= batch_bytes(route) or len(commands) == 1:
                break
            if len(items) == 1:
                items = _apart(items)
            half = len(items) // 2
            queue.extendleft(reversed(items[half:]))
            del items[half:]
        self.items = items
        return Request(self.shard, items[0][2], _flags(route, commands), payload, commands)

    def _take_apart(self, request: Request) -> None:
        """Something is not plain: all items go on as single commands, a transaction as a whole."""
        if not self.has_packed:
            return
        self.has_packed = False
        if type(group := self.items[0]) is PackedGroup:  # type: ignore[index]
            self.items = group.group()
            request.commands = self.items.commands
            return
        self.items = apart(self.items)  # type: ignore[arg-type]
        request.commands = _commands(self.items)

    # --- as an inbox of the channels ---
    def put(self, reply: Reply) -> None:
        request = self.request
        if request is None or self.recovering:
            return
        if answers(reply, self.header):
            request.outcome = reply.payload
            self.lanes.guard(self, self._finish)
        elif frames.request_id_of(reply.header) == request.number:
            self.lanes.guard(self, self._recover, reply)

    def refuse(self, error: ShmcacheError) -> None:
        """Not by ipc."""

    def review(self, now: float) -> None:
        """Whether the reply can still come."""
        request = self.request
        if request is None or self.recovering or request.sent_to is None:
            return
        is_replaced = self.lanes.route.replaced(request.sent_to, request.slot, request.flags)
        if not is_replaced and self.deadline.is_renewed(request.sent_to):
            return
        if is_replaced or now >= self.deadline.at:
            self.lanes.channels.withdraw(request.sent_to.endpoint, request.number)
            self._take_apart(request)
            if is_replaced and type(self.items) is list and not request.repeatable and not self._keep_repeatable():
                return
            self._recover(None)

    def _keep_repeatable(self) -> bool:
        """Its worker is gone: of one message of many clients, only what cannot be sent twice stays without an answer. False if that was all; then the
        next message is on its way."""
        error = silence_error(Next.OUTCOME_UNKNOWN, self.shard, self.lanes.route.where, RESP_TIMEOUT_S)
        kept = []
        for item in _apart(self.items):  # type: ignore[arg-type]
            if is_repeatable(item[0][0]):
                kept.append(item)
            else:
                item[1].take([error])
        self.items = kept
        if not kept:
            self.request = None
            self.lanes.delivered()
            self.send()
            return False
        self.request = self._again(kept)
        self.request.may_have_happened = True
        return True

    def _again(self, items: list[Item]) -> Request:
        commands = _commands(items)
        return Request(self.shard, items[0][2], _flags(self.lanes.route, commands), encode_commands(commands), commands)

    def _recover(self, reply: Reply | None) -> None:
        self.recovering = True
        assert self.request is not None
        self._take_apart(self.request)
        self.lanes.start(self._exchange(reply))

    async def _exchange(self, reply: Reply | None) -> None:
        """Whatever is not the plain reply: retries, refusals, a worker that is gone."""
        request = self.request
        assert request is not None
        lanes = self.lanes
        try:
            await lanes.run(exchange(lanes.route, [request], self.deadline, reply))
            await self._reads_apart(request)
        except ShmcacheError as error:
            request.outcome = error
        except Exception as error:
            lanes.log.exception("a message to a worker failed")
            request.outcome = ShmcacheError(f"internal: {error!r}")
        self._finish()

    async def _reads_apart(self, request: Request) -> None:
        """A message that was refused because it writes (no replicas, a full disk): its reads can be answered all the same."""
        outcome = request.outcome
        if not isinstance(outcome, ShmcacheError) or type(self.items) is not list or request.flags & frames.READ_ONLY:
            return
        items = _apart(self.items)
        reads = [item for item in items if item[0][0][0] in READ_ONLY]
        if not reads or isinstance(outcome, OutcomeUnknown | CacheTimeout):
            return
        second = self._again(reads)
        await self.lanes.run(exchange(self.lanes.route, [second], Patience.after(RESP_TIMEOUT_S)))
        for item, result in zip(reads, batch_results(second), strict=True):
            item[1].take([result])
        self.items = [item for item in items if item[0][0][0] not in READ_ONLY]
        request.commands = [item[0][0] for item in self.items]

    def _finish(self) -> None:
        """All is known; who waited for what was written has it before others hear of it."""
        settled = self.lanes.settle()
        if settled is None:
            return self._deliver()
        self.recovering = True
        settled.add_done_callback(lambda _: self.lanes.guard(self, self._deliver))

    def _deliver(self) -> None:
        request, items, lanes = self.request, self.items, self.lanes
        assert request is not None
        took = _clock() - self.begun
        lanes.waited_s += took
        if took >= lanes.slow_s:
            lanes.slow(took, request.number, _senders(items))
        if self.has_packed:
            if type(request.outcome) is bytes and (done := distribute(items, self.runs, request.outcome)):  # type: ignore[arg-type]
                lanes.commands += done
                return self._next_turn()
            self._take_apart(request)
            items = self.items
        results = batch_results(request)
        if type(items) is Group:
            if results and self._goes_again(items, results[0]):
                return self._next_turn()
            lanes.commands += len(results)
            items.sink.take(results)
        elif has_moved(results):
            lanes.start(self._moved(request, results))
            return
        else:
            lanes.commands += len(results)
            _distribute(items, results)  # type: ignore[arg-type]
        self._next_turn()

    def _goes_again(self, group: Group, result: Any) -> bool:
        """A transaction for which the shards could not be held: nothing of it was done. The first shard can have all; others may be free soon."""
        lanes = self.lanes
        # A lane of the first shard may reach another one if a failover has changed the slot map.
        if type(result) is Wider and (self.shard or group.slot):
            assert isinstance(lanes.route, LocalRoute), "the hub has no slots"
            group.slot = lanes.route.write_slots.slot_of[0]
            lanes.add_group(0, group)
            return True
        if type(result) is NotReached and _clock() < group.until:
            lanes.loop.call_later(_AGAIN_S, lanes.add_group, self.shard, group)
            return True
        return False

    def _next_turn(self) -> None:
        lanes = self.lanes
        lanes.batches += 1
        self.request = None
        if lanes.is_busy:
            lanes.note_busy()
        lanes.delivered()
        # Not at once: what other clients sent meanwhile, and is read in this turn of the loop, goes with it.
        self.is_due = False
        if self.queue:
            lanes._call(self)

    async def _moved(self, request: Request, results: list[Any]) -> None:
        route = self.lanes.route
        assert isinstance(route, LocalRoute), "the hub has no slots"
        try:
            steps = moved_steps(route, request.commands, results, Patience.after(RESP_TIMEOUT_S), by_shard=True)
            results = await self.lanes.run(steps)
            if self.lanes.reroute is not None:
                results = await self.lanes.reroute(request.commands, results)
        except ShmcacheError as error:
            results = [error] * len(results)
        _distribute(self.items, results)  # type: ignore[arg-type]
        self.request = None
        self.lanes.delivered()
        self.send()


def _senders(items: list[Any] | Group) -> list[tuple[int, Any]]:
    """How many commands of a message are whose."""
    if type(items) is Group:
        return [(len(items.commands), getattr(items.sink, "connection", None))]
    return [
        (len(item[0]), getattr(item[1], "connection", None)) if type(item) is tuple else (item.count, getattr(item, "connection", None))
        for item in items  # type: ignore[union-attr]
    ]


def _distribute(items: list[Item], results: list[Any]) -> None:
    if len(items) == 1:
        return items[0][1].take(results)
    at = 0
    for commands, sink, _ in items:
        end = at + len(commands)
        sink.take(results[at:end])
        at = end


def _flags(route: LocalRoute | HubRoute, commands: list[Any]) -> int:
    """READ_ONLY for what only reads, unless all goes to a primary elsewhere, whose shards are other ones."""
    only_reads = {command[0] for command in commands} <= READ_ONLY and isinstance(route, LocalRoute) and route.write_slots is route.slots
    return request_flags(commands, only_reads=only_reads)
