"""The hub as a client sees it: where it is, and the commands that go to it instead of a shard."""

from abc import abstractmethod
from collections.abc import Callable, Generator, Iterable, Sequence
from itertools import count
from typing import TYPE_CHECKING, Any, NamedTuple

from ..errors import (
    CacheTimeout,
    CommandFailed,
    InstanceNotFound,
    LimitExceeded,
    ProtocolError,
    ResponseError,
    ShmcacheError,
    Unavailable,
    WrongSet,
)
from ..limits import CHANNEL_MESSAGE_BYTES_MAX, MESSAGE_BYTES_MAX
from ..protocol.commands import Args
from ..protocol.shm.directory import DirectorySnapshot, Trait
from ..protocol.wire import frames
from ..protocol.wire.channels import CHANNEL, SHARD, check_name, seen_from, topic_of
from ..protocol.wire.codec import decode_results, encode_commands, encode_control
from ..protocol.wire.streams import stream_path
from .arguments import Key, Value, plain
from .endpoints import DATA, marked
from .exchange import Deadline, Request, Step, Target, exchange
from .routes import LocalRoute, RouterRoute
from .streams import SCHEME

if TYPE_CHECKING:
    from .core import ClientCore
    from .search import Search
    from .sets import Sets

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


class HubRoute:
    """Where the hub of a route's instance is: in the directory on this host, else the router tells."""

    epoch = 0
    message_bytes = MESSAGE_BYTES_MAX
    """The hub itself says what is too long."""

    def __init__(self, route: LocalRoute | RouterRoute) -> None:
        self.where = f"the hub of {route.where}"
        self._route = route
        # The hub is on the router's host.
        self.clock = route.clock
        self.sees_workers = isinstance(route, LocalRoute)
        self._remote: tuple[str, str] | None = None
        self._latest: tuple[DirectorySnapshot | None, Target | None] = None, None

    @property
    def messages(self) -> str:
        """Endpoint of the messages. After `prepare`."""
        if isinstance(self._route, LocalRoute):
            return SCHEME + stream_path(self._route.attach().snapshot.hub_endpoints[1])
        assert self._remote is not None
        return self._remote[1]

    @property
    def set_epoch(self) -> int | None:
        return None if self.sees_workers else self._route.set_epoch

    def search(self) -> "Search | None":
        return self._route.search()

    def _follow(self, route: RouterRoute) -> Target | None:
        """In a cluster: the hub of the node that the route uses now."""
        router = route.target(0)
        node = router and router.node
        answer = node and node.answer
        if not router or not node or not answer or len(answer.hub) != 2:
            return None
        control, messages = (marked(seen_from(one, node.address), DATA, node.server_key, router.epoch) for one in answer.hub)
        self._remote = control, messages
        return router._replace(endpoint=control)

    def arrived(self, slot: int, stamp: int) -> bool:
        """Messages have no stamps."""
        return True

    def target(self, slot: int, flags: int = 0) -> Target | None:
        if isinstance(self._route, LocalRoute):
            try:
                snapshot = self._route.attach().snapshot
            except (InstanceNotFound, Unavailable):
                return None
            seen, target = self._latest
            if snapshot is not seen:
                target = self._target_in(snapshot)
                self._latest = snapshot, target
            return target
        if self._route.nodes is not None:
            return self._follow(self._route)
        return None if self._remote is None else Target(self._remote[0], (0, 0))

    def _target_in(self, snapshot: DirectorySnapshot) -> Target | None:
        if not snapshot.hub_pid or not snapshot.hub_endpoints:
            return None
        return Target(SCHEME + stream_path(snapshot.hub_endpoints[1]), (snapshot.hub_pid, snapshot.hub_generation))

    def fits(self, plan: int, flags: int) -> bool:
        return True

    def wrote(self, *, forwarded: bool) -> None:
        """Hubs have ways of their own to each other."""

    def replaced(self, target: Target, slot: int, flags: int = 0) -> bool:
        return self.target(slot, flags) != target if self.sees_workers else self._route.replaced(target, slot, flags)

    def forget(self) -> None:
        """It did not answer: ask the router again where it is."""
        if self.set_epoch is None:
            self._remote = None

    def revive(self, deadline: Deadline) -> Iterable[Step]:
        yield from self._route.revive(deadline)
        if isinstance(self._route, LocalRoute) and self._route.ready:
            yield from _start_hub(self._route, deadline)

    def prepare_subscriber(self, deadline: Deadline) -> Generator[Step, Any, None]:
        """As `prepare`. A subscriber sends no request that would show that the server was killed."""
        yield from self._route.revive(deadline)
        yield from self.prepare(deadline)

    def recheck(self, deadline: Deadline) -> Generator[Step, Any, None]:
        """In a cluster: look for a failover, which a subscriber's connection does not show."""
        assert isinstance(self._route, RouterRoute)
        yield from self._route.find(deadline)
        yield from self.prepare(deadline)

    def prepare(self, deadline: Deadline) -> Generator[Step, Any, None]:
        """Find the hub. Raises Unavailable if the instance has none."""
        route = self._route
        if isinstance(route, LocalRoute):
            yield from route.prepare(deadline)
            self.where = f"the hub of {route.where}"
            yield from _start_hub(route, deadline)
            if not route.attach().snapshot.hub_endpoints:
                raise Unavailable(f"pub/sub is turned off at {route.where} (--no-channels)")
            return
        if route.nodes is not None:
            yield from route.prepare(deadline)
            if route.nodes is not None:
                if self._follow(route) is None:
                    raise Unavailable(f"no node at {route.where} offers pub/sub to other hosts at present")
                return
            self._remote = None
        if self._remote is not None:
            return
        request = Request(0, 0, frames.CONTROL, encode_control("channels", {}))
        yield from exchange(route, [request], deadline)
        answer = sole(request)
        if isinstance(answer, dict) and answer.get("in_cluster"):
            route.forget()
            yield from route.prepare(deadline)
            return (yield from self.prepare(deadline))
        endpoints = answer.get("endpoints") if isinstance(answer, dict) else None
        if endpoints == []:
            raise Unavailable(f"the instance at {route.where} does not offer pub/sub to other hosts")
        if (
            not isinstance(endpoints, list)
            or len(endpoints) != 2
            or not all(isinstance(e, str) for e in endpoints)
        ):
            raise ProtocolError("malformed reply to the request for the hub's address")
        control, messages = (seen_from(endpoint, route.endpoint) for endpoint in endpoints)
        self._remote = control, messages


def _start_hub(route: LocalRoute, deadline: Deadline) -> Generator[Step, Any, None]:
    """A background server starts its hub when it is asked to. The directory tells whether it did."""
    attachment = route.attachment
    if attachment and not attachment.snapshot.hub_endpoints and Trait.BACKGROUND in attachment.directory.traits:
        request = calling("administer", words=["START", "HUB"])
        yield from exchange(route, [request], deadline)
        if isinstance(request.outcome, Unavailable | CacheTimeout):
            raise request.outcome


def sole(request: Request) -> Any:
    """The one result of a request. Raises what it failed with."""
    return all_of(request)[0]


def all_of(request: Request) -> list[Any]:
    """The results of a request. Raises its failure, or the first error among them."""
    outcome = request.outcome
    if not isinstance(outcome, bytes):
        assert outcome is not None
        raise outcome
    results = decode_results(outcome)
    if not results:
        raise ProtocolError("the reply contains no result")
    for result in results:
        if isinstance(result, ResponseError):
            raise result
    return results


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


def calling(call: str, **arguments: Any) -> Request:
    """A control call."""
    return Request(0, 0, frames.CONTROL, encode_control(call, arguments))


def hub_steps(hub: HubRoute, request: Request, deadline: Deadline) -> Generator[Step, Any, list[Any]]:
    """Results of one request to the hub. Raises its failure, or the first error among them."""
    yield from _answer_steps(hub, request, deadline)
    return all_of(request)


def asking_steps(client: "ClientCore", request: Request | ShardRequest, deadline: Deadline) -> Generator[Step, Any, list[Any]]:
    """As `hub_steps`. The results of several hubs follow each other."""
    if isinstance(request, ShardRequest):
        return _shard_steps(client, request, deadline)
    if client._route.layout is not None and request.commands and (sets := client._sets) is not None:
        return _keyless_steps(sets, request, deadline)
    return hub_steps(client._hub, request, deadline)


def _keyless_steps(sets: "Sets", request: Request, deadline: Deadline) -> Generator[Step, Any, list[Any]]:
    """Publish to ordinary channels. Only a set that has left the cluster refuses that."""
    while True:
        sets.layout.look()
        name = sets.keyless
        try:
            return (yield from hub_steps(sets.client(name)._hub, request, deadline))
        except WrongSet:
            if name == sets.keyless:
                raise
            request = Request(0, 0, 0, request.payload, request.commands)


def _shard_steps(client: "ClientCore", request: ShardRequest, deadline: Deadline) -> Generator[Step, Any, list[Any]]:
    attempts = count(1)
    while True:
        try:
            return (yield from _shares_steps(client, request, deadline))
        except WrongSet as error:
            yield from refused_steps(client, request.channels or (), error, deadline, next(attempts))


def _shares_steps(client: "ClientCore", request: ShardRequest, deadline: Deadline) -> Generator[Step, Any, list[Any]]:
    sets = yield from sets_steps(client, deadline)
    if request.is_query and not client._is_pinned:
        yield from client._refresh(deadline)
        sets = client._sets
    if sets is None:
        return (yield from hub_steps(client._hub, request.make(request.channels or ()), deadline))
    shares: dict[str, list[bytes]] = {name: [] for name in sets.names} if request.channels is None else {}
    for channel in request.channels or ():
        shares.setdefault(sets.of_key(channel), []).append(channel)
    results = []
    for name, channels in shares.items():
        results += yield from hub_steps(sets.client(name)._hub, request.make(channels), deadline)
    return results


def refused_steps(
    client: "ClientCore", channels: Iterable[bytes], error: WrongSet, deadline: Deadline, attempt: int
) -> Generator[Step, Any, None]:
    """Ask the sets that have refused these shard channels for the owners. Raises the error for a pinned client."""
    # Imported here, so that clients outside of clusters do not pay for it.
    from .redirects import follow_steps

    if client._is_pinned:
        raise error
    sets = client._sets
    clients = [client] if sets is None else [sets.client(name) for name in set(map(sets.of_key, channels))]
    yield from follow_steps(client, error, deadline, attempt, [one._route for one in clients])


def sets_steps(client: "ClientCore", deadline: Deadline) -> Generator[Step, Any, "Sets | None"]:
    """The client's routing among replica sets, if it has any. Outside a cluster only the hub is looked up."""
    if client._route.layout is not None:
        return (yield from client._discover(deadline))
    if not client._route.ready:
        yield from client._hub.prepare(deadline)
    return client._sets


def _answer_steps(hub: HubRoute, request: Request, deadline: Deadline) -> Generator[Step, Any, None]:
    """Fill in the request's outcome."""
    yield from hub.prepare(deadline)
    yield from exchange(hub, [request], deadline)
    if isinstance(request.outcome, ShmcacheError) and not isinstance(
        request.outcome, ResponseError | LimitExceeded
    ):
        hub.forget()


def publishing_steps(client: "ClientCore", commands: Sequence[Args], deadline: Deadline) -> Generator[Step, Any, list[Any]]:
    """Publish in order at each hub; the results, errors in their places: of a request that failed, in those of all its messages."""
    results: list[Any] = [None] * len(commands)
    places, attempts = list(range(len(commands))), count(1)
    try:
        has_shards = any(command[0] == "SPUBLISH" for command in commands)
        sets = (yield from sets_steps(client, deadline)) if has_shards else client._sets
        while True:
            if sets is not None:
                sets.layout.look()
            shares: dict[str, list[int]] = {}
            for place in places:
                shares.setdefault("" if sets is None else _set_of(sets, commands[place]), []).append(place)
            for name, own in shares.items():
                found = yield from _batch_steps(client, sets, name, [commands[place] for place in own], deadline)
                for place, result in zip(own, found, strict=True):
                    results[place] = result
            places = [place for place in places if isinstance(results[place], WrongSet)]
            if not places:
                return results
            channels = [as_bytes(commands[place][1]) for place in places]
            yield from refused_steps(client, channels, results[places[0]], deadline, next(attempts))
            sets = client._sets
    except ShmcacheError as error:
        for place in places:
            results[place] = error
        return results


def _set_of(sets: "Sets", command: Args) -> str:
    return sets.of_key(as_bytes(command[1])) if command[0] == "SPUBLISH" else sets.keyless


def _batch_steps(
    client: "ClientCore", sets: "Sets | None", name: str, commands: Sequence[Args], deadline: Deadline
) -> Generator[Step, Any, list[Any]]:
    results: list[Any] = []
    for request in batches(commands):
        try:
            hub = (client if sets is None else sets.client(name))._hub
            yield from _answer_steps(hub, request, deadline)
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

    def publish(self, channel: Key, message: Value, *, timeout: Timeout = None) -> Any:
        """Publish a message. Return the number of subscriptions on this instance that it matched."""
        return self._ask_hub(publishing_one(CHANNEL, channel, message), _first, timeout)

    def spublish(self, shard_channel: Key, message: Value, *, timeout: Timeout = None) -> Any:
        """Like `publish`, to a shard channel. In a cluster it goes to the replica set that owns the channel's slot."""
        name = as_bytes(shard_channel)
        request = ShardRequest((name,), lambda _: publishing_one(SHARD, name, message), is_query=False)
        return self._ask_hub(request, _first, timeout)

    def _batches(self, messages: Iterable[tuple[Key, Value]]) -> list[Request]:
        return batches(publish_command("PUBLISH", channel, message) for channel, message in messages)

    def pubsub_channels(self, pattern: Key = "*", *, timeout: Timeout = None) -> Any:
        """Return the channels that have subscribers and match the pattern."""
        return self._ask_hub(asking(plain(("PUBSUB", "CHANNELS", pattern))), self._names, timeout)

    def pubsub_shardchannels(self, pattern: Key = "*", *, timeout: Timeout = None) -> Any:
        """Like `pubsub_channels`, for shard channels."""
        command = plain(("PUBSUB", "SHARDCHANNELS", pattern))
        return self._ask_hub(ShardRequest(None, lambda _: asking(command)), self._names, timeout)

    def pubsub_numsub(self, *args: Key, timeout: Timeout = None) -> Any:
        """Return `(channel, number of subscriptions)` for each channel."""
        return self._ask_hub(asking(plain(("PUBSUB", "NUMSUB", *args))), self._counts, timeout)

    def pubsub_shardnumsub(self, *args: Key, timeout: Timeout = None) -> Any:
        """Like `pubsub_numsub`, for shard channels."""
        names = [as_bytes(name) for name in args]

        def in_order(results: list[Any]) -> list[Any]:
            counts = {name: number for flat in results for name, number in zip(flat[::2], flat[1::2], strict=True)}
            return [(self._text(name), counts[name]) for name in names]

        return self._ask_hub(ShardRequest(names, lambda own: asking(("PUBSUB", "SHARDNUMSUB", *own))), in_order, timeout)

    def pubsub_numpat(self, *, timeout: Timeout = None) -> Any:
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
