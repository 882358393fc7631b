"""The native path: a command, pipeline or transaction as one call of `_engine.Dispatcher`.

The dispatcher raises `Detour` for everything unusual. The steps in this module continue from there. No I/O.
"""

from array import array
from collections.abc import Callable, Generator, Sequence
from typing import Any, Final, NoReturn, Protocol

from .._engine import Detour, Dispatcher, LinePool
from ..errors import Moved, NotReached, ShmcacheError, StalePlan, Wider, WrongSet
from ..protocol.commands import READ_ONLY, SINGLE_KEY, Args
from ..protocol.database_keys import leave
from ..protocol.wire.codec import decode_results
from ..protocol.wire.frames import ERROR, FORWARDED, request_id_of
from ..protocol.wire.plans import with_epoch
from .access import Access
from .arguments import plain
from .databases import entered
from .exchange import Deadline, Reply, Request, Step, batch_bytes, exchange
from .lines import Sent
from .options import RequestOptions
from .replanning import await_new_map
from .replies import finish
from .routes import LocalRoute, RouterRoute
from .session import (
    BATCH_COMMANDS_MAX,
    Batch,
    batch_request,
    batch_results,
    command_steps,
    has_moved,
    held_back,
    moved_steps,
    pipeline_steps,
)
from .transactions import transaction_steps

Call = Callable[[tuple[Any, ...], float], Any]
_NOT_EXECUTED: Final = (StalePlan, Wider, NotReached)
_DATA: Final = frozenset({bytes, str, int, list, type(None)})


class Pools(Protocol):
    """The channels of a client, as the dispatcher needs them."""

    in_loop: bool
    access: Access | None
    dispatchers: dict[object, tuple[object, Dispatcher]]
    """By route: what was known of the instance, and the dispatcher for that. The client's views share it."""

    def has_lines(self, endpoint: str) -> bool: ...

    def lines(self, endpoint: str) -> LinePool: ...


def no_call(*_: object) -> NoReturn:
    """Stands for a dispatcher's method where there is none."""
    raise Detour


def dispatcher(route: LocalRoute | RouterRoute, pools: Pools, decode: bool) -> Dispatcher | None:
    """None if writes are forwarded, the instance is being replaced, or it has to be asked something first."""
    # Both are replaced whole.
    known = route.attachment if isinstance(route, LocalRoute) else route.known
    if not route.ready:
        return None
    kept = pools.dispatchers.get(route)
    if kept is not None and kept[0] is known and kept[1].is_current:
        return kept[1]
    found = _of_instance(route, pools) if isinstance(route, LocalRoute) else _of_router(route, pools)
    if found is None:
        pools.dispatchers.pop(route, None)
        return None
    table, instance = found
    instance |= {"frame_bytes": batch_bytes(route), "frame_commands": BATCH_COMMANDS_MAX}
    new = Dispatcher(table, **instance, decode=decode, in_loop=pools.in_loop)
    pools.dispatchers[route] = known, new
    return new


def _of_instance(route: LocalRoute, pools: Pools) -> tuple[bytes, dict[str, Any]] | None:
    attachment, guards = route.attachment, route.guards()
    if attachment is None or not guards or attachment is not route.attachment:
        return None
    slots = attachment.slots
    ways = [
        (pools.lines(target.endpoint), (target, slots)) if target and pools.has_lines(target.endpoint) else None
        for target in attachment.targets
    ]
    return attachment.snapshot.slots, {
        "reader": attachment.reader,
        "ways": ways,
        "guards": guards,
        "epoch": attachment.snapshot.epoch,
        "plan": slots.tag,
        "ahead_us": route.clock.ahead_us or 0,
        "reaches": slots.reaches,
    }


def _of_router(route: RouterRoute, pools: Pools) -> tuple[bytes, dict[str, Any]] | None:
    target, slots = route.target(0), route.known
    if target is None or slots is None or route.forwards or not pools.has_lines(target.endpoint):
        return None
    ahead_us = (target.node or route).clock.ahead_us
    if ahead_us is None:
        return None
    return array("H", slots.shard_of).tobytes(), {
        "reader": None,
        # With a single way every key would get slot 0. The router needs the real slot if its map has changed.
        "ways": [(pools.lines(target.endpoint), (target, slots))] * max(2, slots.shards),
        "guards": [],
        "epoch": route.epoch if target.epoch is None else with_epoch(0, target.epoch),
        "plan": slots.tag if target.epoch is None else with_epoch(slots.tag, target.epoch),
        "ahead_us": ahead_us,
        "reaches": False,
    }


def calling(native: Dispatcher, database: int, decode: bool) -> Call:
    """`Dispatcher.call` for a client of another database than 0."""

    def call(args: tuple[Any, ...], timeout: float) -> Any:
        stored = entered(database, args := plain(args))
        if args[0] in SINGLE_KEY and not decode:
            return native.call(stored, timeout)
        return finish(args, leave(args[0], native.call(stored, timeout, True)), decode)

    return call


class Rest:
    """What a `Detour` has left of a call: the results of the first commands, and the frames that are in flight."""

    __slots__ = ("client", "deadline", "done", "sent")

    def __init__(self, detour: tuple[Any, ...], timeout: float) -> None:
        """`detour`: the arguments of the exception, which are not empty."""
        done, sent, until, *pinned = detour
        self.client: Any = pinned[0] if pinned else None
        """The pinned client that has sent the frames, in a cluster of several sets."""
        self.done: list[Any] = done
        self.sent = list(map(Sent._make, sent))
        self.deadline = Deadline(until, timeout)

    def results(self, replies: Sequence[Reply], commands: int) -> list[Any] | None:
        """The raw results of all commands, if these replies complete them without an error."""
        if len(replies) < len(self.sent) or len(self.done) + sum(len(sent.places) for sent in self.sent) < commands:
            return None
        results = self.done + [None] * (commands - len(self.done))
        places = {sent.number: sent.places for sent in self.sent}
        for header, payload in replies:
            if header[1] & (ERROR | FORWARDED):
                return None
            found, wanted = decode_results(payload), places[request_id_of(header)]
            if len(found) != len(wanted) or not _DATA.issuperset(map(type, found)):
                return None
            for place, result in zip(wanted, found, strict=True):
                results[place] = result
        return results

    def _requests(self, commands: Sequence[Args], options: RequestOptions, *, transaction: bool) -> list[Request]:
        requests = []
        for sent in self.sent:
            target, slots = sent.known
            batch = Batch(sent.shard, sent.slot, [commands[place] for place in sent.places], sent.places)
            request = batch_request(batch, options, slots, with_reads=True, transaction=transaction)
            if sent.number:
                request.number = sent.number
                request.is_sent(target, self.deadline.at - self.deadline.timeout)
            requests.append(request)
        return requests

    def command_steps(
        self, route: LocalRoute | RouterRoute, args: Args, options: RequestOptions
    ) -> Generator[Step, Any, Any]:
        """The raw result of a single command. Raises ShmcacheError."""
        (request,) = self._requests([args], options, transaction=False)
        if args[0] in SINGLE_KEY and len(args) > 1:
            request.plan = 0
        yield from exchange(route, [request], self.deadline)
        (result,) = batch_results(request)
        if type(result) is StalePlan:
            yield from self._await_new_map(route, [args])
        if isinstance(result, (*_NOT_EXECUTED, Moved)):
            return (yield from command_steps(route, args, self.deadline, options, is_wider=type(result) is Wider))
        if isinstance(result, ShmcacheError):
            raise result
        return result

    def transaction_steps(
        self, route: LocalRoute | RouterRoute, commands: Sequence[Args], options: RequestOptions
    ) -> Generator[Step, Any, list[Any]]:
        """As `transactions.transaction_steps`."""
        for request in self._requests(commands, options, transaction=True):
            yield from exchange(route, [request], self.deadline)
            results = batch_results(request)
            if type(results[0]) is StalePlan:
                yield from self._await_new_map(route, commands)
            if not isinstance(results[0], _NOT_EXECUTED):
                return results
        return (yield from transaction_steps(route, commands, self.deadline, options))

    def pipeline_steps(
        self, route: LocalRoute | RouterRoute, commands: Sequence[Args], options: RequestOptions
    ) -> Generator[Step, Any, list[Any]]:
        """As `session.pipeline_steps`. Commands of the wave in flight are repeated before any later one is sent."""
        requests = self._requests(commands, options, transaction=False)
        yield from exchange(route, requests, self.deadline)
        results = self.done + [None] * sum(len(sent.places) for sent in self.sent)
        for sent, request in zip(self.sent, requests, strict=True):
            for place, result in zip(sent.places, batch_results(request), strict=True):
                results[place] = result
        try:
            if any(type(request.outcome) is StalePlan for request in requests):
                stale = [place for place, result in enumerate(results) if type(result) is StalePlan]
                yield from self._await_new_map(route, commands)
                again = yield from pipeline_steps(route, [commands[place] for place in stale], self.deadline, options)
                for place, result in zip(stale, again, strict=True):
                    results[place] = result
            if has_moved(results):
                results = yield from moved_steps(route, commands[: len(results)], results, self.deadline, options)
            if WrongSet in map(type, results):
                results += [held_back()] * (len(commands) - len(results))
            elif len(results) < len(commands):
                results += yield from pipeline_steps(route, commands[len(results) :], self.deadline, options)
        except ShmcacheError as error:
            if not results:
                raise
            results = [error if type(result) is StalePlan else result for result in results]
            results += [error] * (len(commands) - len(results))
        return results

    def _await_new_map(self, route: LocalRoute | RouterRoute, commands: Sequence[Args]) -> Generator[Step, Any, None]:
        writes = not READ_ONLY.issuperset(command[0] for command in commands)
        return await_new_map(route, self.sent[0].known[1], self.deadline, writes=writes)
