"""The hub as a client sees it: the commands that go to it instead of a shard."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Callable, Generator, Iterable, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

from ...errors import CommandFailed, LimitExceeded, ResponseError, ShmcacheError
from ...limits import CHANNEL_MESSAGE_BYTES_MAX
from ...protocol.commands import Args
from ...protocol.wire.channels import CHANNEL, SHARD, check_name, topic_of
from ...protocol.wire.codec import decode_results, encode_commands
from ..requests.arguments import Key, Value, plain
from ..requests.batches import Results
from ..requests.redirects import SetPlanner
from ..requests.replies import Data, Result
from ..requests.retry import in_place, only_result
from ..requests.session import Session
from ..requests.set_plans import Division
from ..routing.exchange import Deadline, Request, Step, Steps, all_of, exchange
from ..routing.hub_route import HubRoute

if TYPE_CHECKING:
    from ..requests.sets import Sets

BATCH_BYTES_MAX = 256 * 1024
BATCH_MESSAGES_MAX = 1_000
"""What `publish_many` puts into one request."""
PUBLISHING = frozenset({"PUBLISH", "SPUBLISH"})
"""Commands that are the hub's and may stand among others."""
_ONE: tuple[Args, ...] = (("PUBLISH",),)
"""What a request with a single message counts as: it is not repeated."""
Timeout = float | None


class ShardRequest(NamedTuple):
    """A request about shard channels. In a cluster each replica set that owns some of them gets its own."""

    channels: Sequence[bytes] | None
    """None: it concerns all sets."""
    make: Callable[[Sequence[bytes]], Request]
    is_query: bool = True
    """Hubs answer a query also for other sets' channels, so the client looks at the slot owners first."""


def publishing(commands: Sequence[Args]) -> Request:
    """A request that is never sent twice: a message would come twice."""
    return Request(0, 0, 0, encode_commands(commands), commands)


def publishing_one(kind: bytes, channel: Key, message: Value) -> Request:
    """The same for a single message, by the short form."""
    name = channel if type(channel) is bytes else as_bytes(channel)
    data = message if type(message) is bytes else as_bytes(message)
    if len(data) > CHANNEL_MESSAGE_BYTES_MAX:
        raise _too_long(len(data))
    return Request(0, 0, 0, topic_of(kind, name) + data, _ONE)


def asking(command: Args) -> Request:
    """A request that may be repeated."""
    return Request(0, 0, 0, encode_commands((command,)))


def hub_steps(hub: HubRoute, request: Request, deadline: Deadline) -> Generator[Step, Any, list[Any]]:
    """Results of one request to the hub. Raises its failure, or the first error among them."""
    yield from _answer_steps(hub, request, deadline)
    return all_of(request)


def asking_steps(session: Session, request: Request | ShardRequest, deadline: Deadline) -> Generator[Step, Any, list[Any]]:
    """As `hub_steps`. The results of several hubs follow each other."""
    if not isinstance(request, ShardRequest):
        if session.route.layout is None or not request.commands:
            return hub_steps(session.hub, request, deadline)
        # Of ordinary channels, only a set that has left the cluster refuses a message.
        payload, commands = request.payload, request.commands
        request = ShardRequest((), lambda _: Request(0, 0, 0, payload, commands), is_query=False)
    return _shard_steps(session, request, deadline)


def _shard_steps(session: Session, request: ShardRequest, deadline: Deadline) -> Steps:
    channels = request.channels or ()

    def divide(sets: Sets, units: list[ShardRequest]) -> Division:
        sets.layout.look()
        return Division(units, [sets.of_keys(channels[:1])])

    def send(own: Session, _: object, deadline: Deadline) -> Results:
        if request.is_query:
            return in_place(_query_steps(session, request, deadline))
        return in_place(hub_steps(own.hub, request.make(channels), deadline))

    yield from _connect_steps(session, deadline)
    if not session.follows_moves:
        return (yield from hub_steps(session.hub, request.make(channels), deadline))
    return only_result((yield from SetPlanner(session, deadline, divide, send).steps([request])))


def _query_steps(session: Session, request: ShardRequest, deadline: Deadline) -> Results:
    yield from session.refresh_steps(deadline)
    if (sets := session.sets) is None:
        return (yield from hub_steps(session.hub, request.make(request.channels or ()), deadline))
    shares: dict[str, list[bytes]] = {name: [] for name in sets.names} if request.channels is None else {}
    for channel in request.channels or ():
        shares.setdefault(sets.of_key(channel), []).append(channel)
    results = []
    for name, channels in shares.items():
        results += yield from hub_steps(session.in_set(sets, name).hub, request.make(channels), deadline)
    return results


def refused_steps(session: Session, channels: Iterable[bytes], deadline: Deadline, error: ResponseError, attempt: int) -> Steps:
    """Ask the sets that have refused these shard channels for the owners. Raises the error for a pinned client."""
    if session.is_pinned:
        raise error
    sets = session.sets
    routes = [session.route] if sets is None else list(map(sets.route, set(map(sets.of_key, channels))))
    yield from session.follow_steps(error, deadline, attempt, routes)


def _connect_steps(session: Session, deadline: Deadline) -> Steps:
    """Learn whether there are several replica sets. Outside a cluster only the hub is looked up."""
    if session.route.layout is not None:
        yield from session.discover_steps(deadline)
    elif not session.route.ready:
        yield from session.hub.prepare(deadline)


def _answer_steps(hub: HubRoute, request: Request, deadline: Deadline) -> Generator[Step, Any]:
    """Fill in the request's outcome."""
    yield from hub.prepare(deadline)
    yield from exchange(hub, [request], deadline)
    if isinstance(request.outcome, ShmcacheError) and not isinstance(
        request.outcome, ResponseError | LimitExceeded
    ):
        hub.forget()


def publishing_steps(session: Session, commands: Sequence[Args], deadline: Deadline) -> Results:
    """Publish in order at each hub; the results, errors in their places: of a request that failed, in those of all its messages."""
    try:
        if any(command[0] == "SPUBLISH" for command in commands):
            yield from _connect_steps(session, deadline)
        return (yield from SetPlanner(session, deadline, _divide, _batch_steps).steps(commands))
    except ShmcacheError as error:
        return [error] * len(commands)


def _divide(sets: Sets, commands: list[Args]) -> Division:
    sets.layout.look()
    return Division(commands, [sets.of_key(as_bytes(one[1])) if one[0] == "SPUBLISH" else sets.keyless for one in commands])


def _batch_steps(session: Session, commands: Sequence[Args], deadline: Deadline) -> Results:
    results: list[Any] = []
    for request in batches(commands):
        try:
            yield from _answer_steps(session.hub, request, deadline)
            outcome = request.outcome
        except ShmcacheError as error:
            outcome = error
        found = decode_results(outcome) if isinstance(outcome, bytes) else [outcome]
        # One result for all of them is the hub's refusal of the request.
        results += found if len(found) == len(request.commands) else found[:1] * len(request.commands)
    return results


def batches(commands: Iterable[Args]) -> list[Request]:
    """Messages in as few requests as possible."""
    requests = []
    batch: list[Args] = []
    size = 0
    for command in commands:
        more = 32 + len(as_bytes(command[1])) + (len(command[2]) if type(command[2]) is not int else 9)
        if batch and (size + more > BATCH_BYTES_MAX or len(batch) == BATCH_MESSAGES_MAX):
            requests.append(publishing(batch))
            batch, size = [], 0
        batch.append(command)
        size += more
    return [*requests, publishing(batch)] if batch else requests


def publisher(methods: Any, args: tuple[Any, ...]) -> Callable[..., Any] | None:
    """The method for PUBLISH and SPUBLISH of `execute_command`; None for other commands. Raises CommandFailed (ERR)."""
    name = str(args[0].decode("utf-8", "replace") if isinstance(args[0], bytes) else args[0]).upper() if args else ""
    if name not in PUBLISHING:
        return None
    if len(args) != 3:
        raise CommandFailed("ERR", f"wrong number of arguments for '{name.lower()}' command")
    return methods.publish if name == "PUBLISH" else methods.spublish  # type: ignore[no-any-return]


def publish_command(name: str, channel: Key, message: Value) -> tuple[Any, ...]:
    args = plain((name, channel, message))
    check_name(as_bytes(args[1]))
    size = len(args[2]) if type(args[2]) is not int else 20
    if size > CHANNEL_MESSAGE_BYTES_MAX:
        raise _too_long(size)
    return args


def _too_long(size: int) -> LimitExceeded:
    return LimitExceeded(f"a message of {size} bytes is over the maximum of {CHANNEL_MESSAGE_BYTES_MAX} bytes")


def as_bytes(name: Any) -> bytes:
    """A channel's name as it goes over the wire. Raises DataError."""
    (word,) = plain((name,))
    return word if type(word) is bytes else str(word).encode()


class ChannelMethods:
    """Publishing. Pipelines have only `publish` and `spublish` (docs/guides/pubsub.md)."""

    __slots__ = ()
    decode_responses: bool

    @abstractmethod
    def _ask_hub(self, request: Request | ShardRequest, finish: Callable[[list[Any]], Any], timeout: Timeout) -> Any: ...

    def publish(self, channel: Key, message: Value, *, timeout: Timeout = None) -> Result[int]:
        """Publish a message. Return the number of subscriptions on this instance that it matched."""
        return self._ask_hub(publishing_one(CHANNEL, channel, message), _first, timeout)

    def spublish(self, shard_channel: Key, message: Value, *, timeout: Timeout = None) -> Result[int]:
        """Like `publish`, to a shard channel. In a cluster it goes to the replica set that owns the channel's slot."""
        name = as_bytes(shard_channel)
        request = ShardRequest((name,), lambda _: publishing_one(SHARD, name, message), is_query=False)
        return self._ask_hub(request, _first, timeout)

    def _batches(self, messages: Iterable[tuple[Key, Value]]) -> list[Request]:
        return batches(publish_command("PUBLISH", channel, message) for channel, message in messages)

    def pubsub_channels(self, pattern: Key = "*", *, timeout: Timeout = None) -> Result[list[Data]]:
        """Return the channels that have subscribers and match the pattern."""
        return self._ask_hub(asking(plain(("PUBSUB", "CHANNELS", pattern))), self._names, timeout)

    def pubsub_shardchannels(self, pattern: Key = "*", *, timeout: Timeout = None) -> Result[list[Data]]:
        """Like `pubsub_channels`, for shard channels."""
        command = plain(("PUBSUB", "SHARDCHANNELS", pattern))
        return self._ask_hub(ShardRequest(None, lambda _: asking(command)), self._names, timeout)

    def pubsub_numsub(self, *args: Key, timeout: Timeout = None) -> Result[list[tuple[Data, int]]]:
        """Return `(channel, number of subscriptions)` for each channel."""
        return self._ask_hub(asking(plain(("PUBSUB", "NUMSUB", *args))), self._counts, timeout)

    def pubsub_shardnumsub(self, *args: Key, timeout: Timeout = None) -> Result[list[tuple[Data, int]]]:
        """Like `pubsub_numsub`, for shard channels."""
        names = [as_bytes(name) for name in args]

        def in_order(results: list[Any]) -> list[Any]:
            counts = {name: number for flat in results for name, number in zip(flat[::2], flat[1::2], strict=True)}
            return [(self._text(name), counts[name]) for name in names]

        return self._ask_hub(ShardRequest(names, lambda own: asking(("PUBSUB", "SHARDNUMSUB", *own))), in_order, timeout)

    def pubsub_numpat(self, *, timeout: Timeout = None) -> Result[int]:
        """Return the number of distinct patterns that have subscribers."""
        return self._ask_hub(asking(("PUBSUB", "NUMPAT")), _first, timeout)

    def _text(self, name: bytes) -> Any:
        return name.decode() if self.decode_responses else name

    def _names(self, results: list[Any]) -> list[Any]:
        return [self._text(name) for names in results for name in names]

    def _counts(self, results: list[Any]) -> list[Any]:
        flat = results[0]
        return [(self._text(name), number) for name, number in zip(flat[::2], flat[1::2], strict=True)]


def _first(results: list[Any]) -> Any:
    return results[0]
