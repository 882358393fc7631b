"""The native path: a command, pipeline or transaction as one call of `_engine.Dispatcher`.

The dispatcher raises `Detour` for everything unusual. The retry loop continues from there. No I/O.
"""

from array import array
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple, NoReturn, Protocol

from ..._engine import Detour, Dispatcher, LinePool, without_prefixes
from ...protocol.commands import SINGLE_KEY
from ...protocol.wire.plans import with_epoch
from ..routing.access import Access
from ..routing.exchange import batch_bytes
from ..routing.routes import AnyRoute, LocalRoute, RouterRoute
from .arguments import plain
from .batches import BATCH_COMMANDS_MAX
from .databases import entered
from .replies import finish

Call = Callable[[tuple[Any, ...], float], Any]


class Pools(Protocol):
    """The channels of a client, as the dispatcher needs them."""

    in_loop: bool
    access: Access | None
    dispatchers: dict[object, tuple[object, Dispatcher]]
    """By route: what was known of the instance, and the dispatcher for that. The client's views share it."""

    def can_lend(self, endpoint: str) -> bool:
        """Whether `lines` will have a line to that endpoint."""

    def lines(self, endpoint: str) -> LinePool: ...


class Network(NamedTuple):
    """What a client needs to connect to other replica sets."""

    keys: Mapping[str, str | None]
    """The client's arguments for CURVE."""
    channels: Pools
    changed: Callable[[object], None]
    """Called with a route that has moved to another node."""


def no_call(*_: object) -> NoReturn:
    """Stands for a dispatcher's method where there is none."""
    raise Detour


def dispatcher(route: AnyRoute, pools: Pools, decode: bool) -> Dispatcher | None:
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
    if attachment is None or not (guards or attachment.engine) or attachment is not route.attachment:
        return None
    if route.has_own_clock:
        return None
    slots = attachment.slots
    ways = [
        (pools.lines(target.endpoint), (target, slots))
        if target and pools.can_lend(target.endpoint)
        else None
        for target in attachment.targets
    ]
    return attachment.snapshot.slots, {
        "reader": attachment.reader,
        "embedded": attachment.engine,
        "ways": ways,
        "guards": guards,
        "epoch": attachment.snapshot.epoch,
        "plan": slots.tag,
        "ahead_us": route.ahead_us,
    }


def _of_router(route: RouterRoute, pools: Pools) -> tuple[bytes, dict[str, Any]] | None:
    target, slots = route.target(0), route.known
    if target is None or slots is None or route.forwards or not pools.can_lend(target.endpoint):
        return None
    return array("H", slots.shard_of).tobytes(), {
        "reader": None,
        "embedded": None,
        # With a single way every key would get slot 0. The router needs the real slot if its map has changed.
        "ways": [(pools.lines(target.endpoint), (target, slots))] * max(2, slots.shards),
        "guards": [],
        "epoch": route.epoch if target.epoch is None else with_epoch(0, target.epoch),
        "plan": slots.tag if target.epoch is None else with_epoch(slots.tag, target.epoch),
        "ahead_us": 0,
        "bundles": True,
    }


def calling(native: Dispatcher, database: int, decode: bool) -> Call:
    """`Dispatcher.call` for a client of another database than 0."""

    def call(args: tuple[Any, ...], timeout: float) -> Any:
        stored = entered(database, args := plain(args))
        if args[0] in SINGLE_KEY and not decode:
            return native.call(stored, timeout)
        return finish(args, without_prefixes(args, native.call(stored, timeout, True)), decode)

    return call
