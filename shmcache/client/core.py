"""What the sync and the asyncio client have in common: everything but the waiting."""

import copy
import os
import warnings
import weakref
from abc import abstractmethod
from collections.abc import Callable, Generator
from dataclasses import replace
from functools import partial
from importlib import import_module
from itertools import count
from types import GenericAlias
from typing import TYPE_CHECKING, Any, Self

from .._engine import DEBUG_BUILD, Dispatcher, EngineError, Retired, without_prefixes
from ..errors import CommandFailed, ConfigError, Unsupported
from ..limits import CLIENT_TIMEOUT_S
from ..protocol import forks
from ..protocol.commands import LOCAL, Args
from ..protocol.databases import COUNT, OF_ALL_KEYS
from ..protocol.platforms import check_local_instances
from ..protocol.shm.names import cluster_name
from ..protocol.shm.regions import owner_of
from ..protocol.wire.needs import Ack
from .commands.methods import CommandMethods
from .commands.server_methods import ServerMethods
from .pubsub.hub import ChannelMethods, publisher
from .requests.arguments import plain
from .requests.blocking_commands.parking import park_steps
from .requests.blocking_commands.waiting import waiting_steps
from .requests.calls import Call, Network, Pools, calling, dispatcher, no_call
from .requests.databases import DatabaseReader
from .requests.execution import execute_command
from .requests.local import read
from .requests.options import NO_OPTIONS, RequestOptions
from .requests.replies import Result, finish
from .requests.session import Session
from .routing import isolation
from .routing.access import Access, find_access, settings_of
from .routing.exchange import Deadline, Step, Steps
from .routing.hub_route import HubRoute
from .routing.late_writes import LateWrites
from .routing.memory import MemoryInstance, memory_instance
from .routing.memory_route import MemoryRoute
from .routing.routes import AnyRoute, Attachment, LocalRoute, RouterRoute
from .routing.url import OPTIONS, Address, Url, memory_name, parse
from .transport.lines import Rest
from .unsupported import explain_missing

if TYPE_CHECKING:
    from .pinned import PinnedClients

if DEBUG_BUILD:
    warnings.warn("shmcache's engine is a debug build, which is many times slower", RuntimeWarning, stacklevel=2)

_clients: "set[weakref.ref[ClientCore]]" = set()
"""No WeakSet: its callback is Python code, in which an exception of a signal handler would be lost."""
_numbers = count(1)


def all_clients() -> "list[ClientCore]":
    return [client for reference in list(_clients) if (client := reference()) is not None]


def _after_fork() -> None:
    for client in all_clients():
        client._after_fork()


forks.after_fork(_after_fork)


def _after_move(route: object) -> None:
    """The native dispatchers of a client and its views still lead to the former node."""
    for client in all_clients():
        if client._route is route:
            client._leave_reader()


def _leave_readers(late_writes: LateWrites) -> None:
    """A native read would not notice that it has to go to the primary."""
    for client in all_clients():
        if client._route.late_writes is late_writes:
            client._leave_reader()


def _not_attached(*_: Any) -> Any:
    raise Retired("not attached yet")


LOCAL_SWEEPS = frozenset({"DBSIZE", "KEYS", "RANDOMKEY", "SCAN"})
"""Reads without keys. They need a current directory, which tells when a cluster has become sharded."""
NOT_READ = object()
"""No result: the shared memory alone could not answer."""


class ClientCore(CommandMethods, ChannelMethods, ServerMethods):
    """Where the client is connected, and its commands as steps."""

    # Copying a client creates its `__dict__`, from which loads can be slower.
    __slots__ = ("__dict__", "_call", "_reader_hget", "_reader_mget", "_reader_sismember", "_reader_zscore", "_values")

    _values: Any
    """A reader, whose subscript is faster than a call. While there is none it is None, which raises TypeError."""
    """The reader's own methods, as long as it is attached."""
    _reader_mget: Callable[[Any], Any]
    _reader_hget: Callable[[Any, Any], Any]
    _reader_sismember: Callable[[Any, Any], Any]
    _reader_zscore: Callable[[Any, Any], Any]
    _unchecked_run: Callable[..., Any]
    _call: Call
    """The dispatcher's methods, with this client's options and database. They raise Detour while there is none."""
    _call_many: Callable[[list[Any], float, bool], list[Any]]
    _dispatcher: Dispatcher | None
    _primary: Dispatcher | None
    """The dispatcher of a primary on this host, outside a cluster. It keeps that role while this `is_current`."""
    _standalone: Dispatcher | None
    """`_primary`, if neither the instance nor this client's options involve replicas."""
    _unacknowledged: "Self | None"
    """The view with `ack=0`. It is dropped whenever the attachment may have changed, so it keeps no old mapping."""
    _channels: Pools
    _new_channels: Callable[[Access | None], Pools]
    _new_memory_channels: Callable[[MemoryInstance], Pools]
    _known_sets: "PinnedClients[Self] | None"
    _session: Session
    _route: AnyRoute
    """The session's fields, for the code that runs with every call."""
    _options: RequestOptions
    _database: int

    def __init__(
        self,
        url: Url | None = None,
        *,
        decode_responses: bool = False,
        timeout: float = CLIENT_TIMEOUT_S,
        options: RequestOptions = NO_OPTIONS,
        db: int = 0,
        start: bool = False,
        **keys: str | None,
    ) -> None:
        """Unlike `connect`, the constructor connects only at the first call. See `connect` for the arguments."""
        if keys.keys() - set(OPTIONS):
            raise TypeError(f"unknown arguments: {', '.join(sorted(keys.keys() - set(OPTIONS)))}")
        if db not in range(COUNT):
            raise ConfigError(f"db must be 0 to {COUNT - 1}")
        self._database = db
        url = isolation.address_of(url, starts=start)
        url = isolation.own_address() if url is None else url
        memory = memory_name(url)
        address = parse(url) if memory is None else Address()
        self._keys = keys
        self.timeout = timeout
        self.decode_responses = decode_responses
        self._access: Access | None = None
        route: AnyRoute
        if memory is not None:
            route = MemoryRoute(memory_instance(memory), decode_responses and not self._decodes_itself, _after_move)
        elif address.instance is not None:
            check_local_instances()
            route = LocalRoute(address.instance, decode_responses and not self._decodes_itself, as_client=True, start=start)
        else:
            assert address.endpoint is not None
            accesses = {endpoint: find_access(endpoint, own, keys) for endpoint, own in address.routers.items()}
            self._access = accesses[address.endpoint]
            route = RouterRoute(
                address.endpoint,
                secured=self._access is not None,
                seeds={endpoint: access.server_key if access else None for endpoint, access in accesses.items()},
                is_direct=address.is_direct,
                only_loopback=self._access is None and settings_of(address.options, keys)["curve"] != "off",
                changed=_after_move,
            )
        if memory is None and (address.instance is None or owner_of(cluster_name(address.instance)) is not None):
            # It imports all that needs ZeroMQ. A later call may be in a signal handler, or unable to open files.
            import_module(".transport.curve_link", __package__)
        route.late_writes = LateWrites(_leave_readers)
        self._use_session(Session(route, HubRoute(route), options, db, is_pinned=address.is_direct))
        self._open_channels()
        self._number = next(_numbers)
        self._name: str | None = None
        """As `client_setname` says."""
        self._leave_reader()
        _clients.add(weakref.ref(self, _clients.discard))

    def __class_getitem__(cls, data: Any) -> GenericAlias:
        """For annotations such as `Client[str]`."""
        return GenericAlias(cls, data)

    @classmethod
    def from_url(cls, url: Url, **options: Any) -> Self:
        """Create a client that connects at its first call. It takes the arguments of `Client`."""
        return cls(url, **options)

    def __repr__(self) -> str:
        return f"<{type(self).__module__}.{type(self).__name__} of {self._route.where}>"

    @property
    def attachment(self) -> Attachment | None:
        """The mapping of an instance on this host, once there is one."""
        return self._route.attachment if isinstance(self._route, LocalRoute) else None

    @property
    def writes_by_line(self) -> bool:
        """Whether writes go straight to workers, which notice the end of this process."""
        if self._primary is not None and self._primary.is_current:
            return True
        return isinstance(self._route, LocalRoute) and self._route.writes_directly

    def with_options(
        self,
        *,
        ack: Ack | None = None,
        ack_timeout: float | None = None,
        max_staleness: float | None = None,
        read_from_replicas: bool | None = None,
    ) -> Self:
        """Return a client with other replication options, which shares this client's connections.

        Options that are not given keep their values.

        * `ack`: how many replicas must have a write before it returns: a number, "quorum" or "all". Otherwise
          the write raises NotReplicated, although it was applied locally.
        * `ack_timeout`: seconds to wait for these acknowledgements.
        * `max_staleness`: seconds that a replica may lag when it answers a read. Otherwise the read raises
          TooStale.
        * `read_from_replicas`: in a cluster, send reads over TCP to all nodes of their set in turn. It needs
          `max_staleness`. The primary answers for a replica that lags further or is silent.
        """
        given: dict[str, Any] = {"ack": ack, "ack_timeout": ack_timeout, "max_staleness": max_staleness}
        given["read_from_replicas"] = read_from_replicas
        options = replace(self._options, **{name: value for name, value in given.items() if value is not None})
        return self._view(replace(self._session, options=options))

    def _without_ack(self) -> Self:
        if (view := self._unacknowledged) is None:
            view = self._unacknowledged = self.with_options(ack=0)
        return view

    def _without_replicas(self) -> Self:
        """The client for reads on which a write depends."""
        return self.with_options(read_from_replicas=False) if self._options.read_from_replicas else self

    def wait(self, num_replicas: int, timeout: int) -> "Result[int]":
        """Wait until `num_replicas` replicas have all writes so far. Return how many have them.

        `timeout` is in milliseconds. The client's own timeout limits it, and applies if it is 0.
        """
        return self._run(("WAIT", num_replicas, timeout))

    def waitaof(self, num_local: int, num_replicas: int, timeout: int) -> "Result[list[int]]":
        """Wait until all writes so far are fsynced on `num_local` (0 or 1) primaries and `num_replicas` replicas.

        Return both numbers as they are by then. `timeout` is as for `wait`.
        """
        return self._run(("WAITAOF", num_local, num_replicas, timeout))

    def execute_command(self, *args: Any, timeout: float | None = None) -> Any:
        """Run any command by name, as in `execute_command("SET", "k", 1)`. The result is that of
        its method.
        """
        publish = publisher(self, args)
        return super().execute_command(*args, timeout=timeout) if publish is None else publish(*args[1:], timeout=timeout)

    def _deadline(self, timeout: float | None) -> Deadline:
        return Deadline.after(self.timeout if timeout is None else timeout)

    @abstractmethod
    def _after_fork(self) -> None:
        """In a forked child: the parent's sockets stay the parent's."""

    def _read_now(self, args: tuple[Any, ...]) -> Any:
        """The finished result if the shared memory answers at once, else NOT_READ. Raises ResponseError."""
        route = self._route
        if route.layout is not None and (sets := self._sets) is not None:
            client = sets.sole_client(args) if args[0] in LOCAL else None
            return NOT_READ if client is None else client._read_now(args)
        if self._database and args[0] in OF_ALL_KEYS:
            return NOT_READ
        if args[0] in LOCAL_SWEEPS and not route.ready:
            return NOT_READ
        if args[0] in LOCAL and isinstance(route, LocalRoute) and route.attachment is not None and not route.reads_at_primary([args]):
            self._session.check_fresh()
            try:
                return self._finished(args, read(route.attachment, self._session.entered(args)))
            except EngineError:
                pass
        return NOT_READ

    @abstractmethod
    def _drive(self, steps: Steps) -> Any:
        """The result of the steps, or an awaitable of it."""

    def _run_scan(self, args: tuple[Any, ...], timeout: float | None) -> Any:
        route = self._route
        if isinstance(route, LocalRoute) or (route.nodes is None and route.ready):
            return self._run(args, timeout)
        # The native dispatcher would not mark the cursor.
        return self._drive(self._steps(plain(args), timeout))

    def _finished(self, args: tuple[Any, ...], result: Any) -> Any:
        return finish(args, without_prefixes(args, result) if self._database else result, self.decode_responses)

    def _open_steps(self, timeout: float | None = None) -> Generator[Step, Any]:
        yield from self._route.prepare(self._deadline(timeout))
        self._use_reader()

    def _steps(self, args: tuple[Any, ...], timeout: float | None) -> Generator[Step, Any, Any]:
        """Run a command that `_read_now` did not; returns the finished result."""
        if args[0] == "CLIENT":
            return self._about_itself(args)
        deadline, session = self._deadline(timeout), self._session
        if self._route.layout is not None or not self._route.ready:
            yield from session.discover_steps(deadline)
        try:
            result = yield from execute_command(session, session.entered(args), deadline)
        finally:
            self._use_reader()
        return self._finished(args, result)

    def _rest_steps(self, args: tuple[Any, ...], rest: Rest) -> Generator[Step, Any, Any]:
        """Continue a command that the dispatcher has sent; returns the finished result."""
        client, session = rest.client or self, self._session
        try:
            result = yield from execute_command(session, session.entered(args), rest.deadline, (client._session, rest))
        finally:
            client._use_reader()
        return self._finished(args, result)

    def _waiting_steps(self, args: tuple[Any, ...]) -> Generator[Args | Steps, Any, Any]:
        return waiting_steps(args, self._session, partial(park_steps, timeout=self.timeout, finish=self._finished))

    @property
    def _sets(self) -> "PinnedClients[Self] | None":
        """The clients of the replica sets. None if there is only one, the client is pinned, or it is not connected."""
        layout, session = self._route.layout, self._session
        if layout is None or session.is_pinned or session.network is None:
            return None
        sets = self._known_sets
        if sets is None or sets.layout is not layout:
            # Imported here, so that other clients do not pay for it.
            from .pinned import PinnedClients

            sets = self._known_sets = PinnedClients(self, self._route, layout, session.network)
        return sets

    def _pinned_to(self, route: AnyRoute, set_name: str = "") -> Self:
        """A view that sends everything by one route."""
        return self._view(self._session.pinned_to(route, set_name))

    def _view(self, session: Session) -> Self:
        view = copy.copy(self)
        view._use_session(session)
        view._leave_reader()
        view._use_reader()
        _clients.add(weakref.ref(view, _clients.discard))
        return view

    def _use_session(self, session: Session) -> None:
        ack = session.options.ack
        if session.route.memory is not None and type(ack) is int and ack > 0 and not isolation.is_on():
            raise Unsupported(f'ack={ack} needs replicas, and memory:// has none: use ack="all", or connect to a server')
        self._session, self._route, self._options = session, session.route, session.options

    def _open_channels(self) -> None:
        memory = self._route.memory
        self._channels = self._new_channels(self._access) if memory is None else self._new_memory_channels(memory)
        self._use_session(replace(self._session, network=Network(self._keys, self._channels, _after_move)))

    def _about_itself(self, args: tuple[Any, ...]) -> Any:
        """CLIENT, of which the server knows nothing. Raises CommandFailed."""
        match [part.decode("utf-8", "replace") if type(part) is bytes else str(part) for part in args[1:]]:
            case [word] if word.upper() == "ID":
                # A forked child's is another one.
                return os.getpid() << 24 | self._number & 0xFFFFFF
            case [word] if word.upper() == "GETNAME":
                return self._name
            case [word, name] if word.upper() == "SETNAME":
                if not all("!" <= letter <= "~" for letter in name):
                    raise CommandFailed("ERR", "Client names cannot contain spaces, newlines or special characters.")
                self._name = name or None
                return True
        raise CommandFailed("ERR", "this client supports only CLIENT ID, GETNAME and SETNAME; the Redis port has the other subcommands")

    @property
    def _decodes_itself(self) -> bool:
        """Whether the engine's results are no text yet: its reader cannot tell other databases' keys, which are none, from data."""
        return self.decode_responses and self._database != 0

    def _leave_reader(self) -> None:
        self._values, self._reader_mget = None, _not_attached
        self._reader_hget = self._reader_sismember = self._reader_zscore = _not_attached
        self._dispatcher, self._call, self._call_many = None, no_call, no_call
        self._known_sets = self._primary = self._standalone = self._unacknowledged = None

    def _use_dispatcher(self) -> None:
        self._unacknowledged = None
        if self._route.layout is not None and (sets := self._sets) is not None:
            self._dispatcher, self._call, self._call_many = None, sets.call, no_call
            self._primary = self._standalone = None
            return
        if self._known_sets is not None:
            self._leave_reader()
        native = dispatcher(self._route, self._channels, self.decode_responses and not self._database)
        if native is self._dispatcher:
            return
        call: Call = no_call
        own = native and native.with_options(self._options.for_reads, self._options.for_writes)
        if own is not None:
            call = calling(own, self._database, self.decode_responses) if self._database else own.call
        if self._options.read_from_replicas and isinstance(self._route, RouterRoute) and self._route.nodes is not None:
            from .requests.replica_reads import without_reads

            call = without_reads(call)
        route = self._route
        is_primary = isinstance(route, LocalRoute) and route.replica_age() is None
        self._primary = native if is_primary else None
        self._standalone = native if is_primary and not (route.is_replicated or self._options.ack) else None
        # One statement, so that no other thread comes between.
        self._dispatcher, self._call, self._call_many = native, call, no_call if own is None else own.run

    def _use_reader(self) -> None:
        """The short ways look at nothing but the data: not at how old they are."""
        self._use_dispatcher()
        route = self._route
        if route.has_own_clock or route.late_writes.is_pending:
            return
        if isinstance(route, LocalRoute) and route.attachment is not None and self._options.max_staleness is None and not self._decodes_itself:
            reader = DatabaseReader(route.attachment.reader, self._database) if self._database else route.attachment.reader
            self._values = reader
            self._reader_mget = reader.mget
            self._reader_hget = reader.hget
            self._reader_sismember = reader.sismember
            self._reader_zscore = reader.zscore
            if route.late_writes.is_pending:
                # Another thread has written meanwhile.
                self._leave_reader()


explain_missing(ClientCore)
