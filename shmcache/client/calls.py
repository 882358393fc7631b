"""The native way of a command with one key: one call, as long as all is as usual. What it leaves undone is `exchange`'s."""

from array import array
from typing import Any, NoReturn

from .._engine import Detour, Dispatcher, LinePool
from ..protocol.commands import Args, slot_of_key
from ..protocol.lines import SCHEME
from ..protocol.plans import with_epoch
from .channels import Channels
from .exchange import Deadline, Reply, Request, Target
from .lines import LineChannel
from .routes import LocalRoute, RouterRoute
from .session import one_request

Sent = tuple[int, Target, Any, int, float, tuple[bytes, bytes] | None]
"""What a Detour says of a request that went out."""


def no_call(_args: Any, _timeout: Any) -> NoReturn:
    """Stands for `Dispatcher.call` where there is none."""
    raise Detour


def dispatcher(route: LocalRoute | RouterRoute, channels: Channels, decode: bool) -> Dispatcher | None:
    """For what is known of the instance now. None: writes go elsewhere, it is being replaced, or has to be asked something first."""
    if isinstance(route, RouterRoute):
        return _of_router(route, channels, decode)
    attachment, guards = route.attachment, route.guards()
    if attachment is None or not guards:
        return None
    ways = [None if target is None or not target.endpoint.startswith(SCHEME) else (channels.lines(target.endpoint), target) for target in attachment.targets]
    return Dispatcher(
        attachment.reader, attachment.snapshot.slots, ways, attachment.snapshot.epoch, route.message_bytes, guards, decode
    )  # fmt: skip


def _of_router(route: RouterRoute, channels: Channels, decode: bool) -> Dispatcher | None:
    target = route.target(0)
    if target is None or not route.ready or route.forwards or not channels.has_lines(target.endpoint):
        return None
    slots, ahead_us = route.slots, (target.node or route).clock.ahead_us
    if ahead_us is None:
        return None
    epoch = route.epoch if target.epoch is None else with_epoch(0, target.epoch)
    # With a single way the dispatcher would send slot 0 for every key. The router needs the real slot if its map has changed.
    ways: list[tuple[LinePool, Any] | None] = [(channels.lines(target.endpoint), target)] * max(2, slots.shards)
    return Dispatcher(None, array("H", slots.shard_of).tobytes(), ways, epoch, route.message_bytes, [], decode, ahead_us)


def go_on(route: LocalRoute | RouterRoute, channels: Channels, args: Args, timeout: float, sent: Sent) -> Request:
    """The request that went out, with its outcome: no plain reply has come yet."""
    shard, target, line, number, until, reply = sent
    request = one_request(shard, slot_of_key(args[1]), args)
    request.number = number
    request.is_sent(target, until - timeout)
    channel = LineChannel(target.endpoint, line, number if reply is None else 0)
    channels.go_on(route, request, Deadline(until, timeout), channel, None if reply is None else Reply(*reply))
    return request
