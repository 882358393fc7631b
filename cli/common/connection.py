"""From a URL to a client, or to the control calls that only the command line makes."""

import sys
import time
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Any

from shmcache.errors import ConfigError, InstanceNotFound, Unavailable
from shmcache.limits import CLIENT_TIMEOUT_S

DEFAULT_INSTANCE = "default"
VARIABLE = "SHMCACHE_URL"


_WITHOUT = {
    "relay": "replication is not set up. `shmcache replicate` makes it a replica. To accept replicas, {relay_listen}",
    "keeper": "persistence is off. `shmcache snapshot save` turns it on",
}
"""What it means that an instance runs without one of its processes."""
_SAME_IN_ALL_SETS = frozenset({"COMMAND", "ECHO", "PING", "TIME"})


@dataclass(frozen=True)
class Target:
    """Exactly one of an instance on this host and a router's endpoint."""

    instance: str | None
    addresses: str | None
    """One endpoint, or those of a cluster's nodes with commas between them."""
    url: str | None = None
    """As given, with the keys that it may name."""

    @cached_property
    def endpoint(self) -> str | None:
        """Of several, the primary's if it is among them, else one that answers. Raises Unavailable, NotAuthorized."""
        if self.addresses is None or "," not in self.addresses:
            return self.addresses
        with open_client(self.url, CLIENT_TIMEOUT_S) as client:
            nodes = client._route.nodes
            answering = [node for node in (nodes.current[0], *nodes.seeds) if node.is_seed and node.answer]
            return str(answering[0].address)


_IN_PROCESS = "a memory:// cache is inside one Python process, so no command can reach it: use shm://NAME or tcp://HOST:PORT"


def parse_target(url: str | None) -> Target:
    """Raises ConfigError for anything but shm://NAME, tcp://HOST:PORT and a bare instance name."""
    if not url:
        from shmcache.client.routing.projects import working_project
        from shmcache.protocol.shm.search import find_running

        return Target(find_running(working_project()), None)
    scheme, separator, rest = url.partition("://")
    if not separator:
        return Target(url, None)
    if "," in rest:
        from shmcache.client.routing.url import parse

        return Target(None, ",".join(parse(url).routers), url)
    if scheme == "shm":
        if "?" in rest:
            from shmcache.client.routing.url import parse

            return Target(parse(url).instance, None, url)
        return Target(rest or DEFAULT_INSTANCE, None)
    address = rest.partition("?")[0]
    if scheme == "tcp" and address.rpartition(":")[2].isdecimal():
        return Target(None, f"tcp://{address}", url)
    raise ConfigError(_IN_PROCESS if scheme == "memory" else f"{url!r} is not shm://NAME or tcp://HOST:PORT")


def chosen(given: list[str], environ: str | None) -> str | None:
    """What was said on the command line, else by the variable. Raises ConfigError if it names different instances."""
    targets = {(target.instance, target.addresses): each for each in given for target in [parse_target(each)]}
    if len(targets) > 1:
        raise ConfigError(f"specify one instance, not {' and '.join(targets.values())}")
    return given[0] if given else environ or None


def client_url(url: str | None) -> str | None:
    """What `shmcache.connect` takes: a bare word names an instance."""
    return f"shm://{url}" if url and "://" not in url else url


def open_client(url: str | None, timeout: float, database: int = 0) -> Any:
    """A client whose values are bytes; a context manager."""
    import shmcache

    if not url:
        url = str(parse_target(None).instance)
        note_choice(url)
    elif url.startswith("memory://"):
        raise ConfigError(_IN_PROCESS)
    return shmcache.connect(client_url(url), timeout=timeout, db=database)


def note_choice(instance: str) -> None:
    """Say on stderr which instance a command without an address uses, if others run too."""
    from shmcache.protocol.shm.directory import listed_instances, named
    from shmcache.protocol.shm.presence import is_running

    running = list(filter(is_running, listed_instances()))
    if instance in running and len(running) > 1:
        others = named([name for name in running if name != instance])
        print(
            f"shmcache: using instance {instance!r}; also running: {others} (select one with --name)",
            file=sys.stderr,
        )


def note_scope(client: Any, url: str | None, args: tuple[Any, ...], timeout: float) -> None:
    """Say on stderr if a command without keys reaches only one of several sets."""
    is_direct = "direct=true" in (url or "")
    if not (client._sets or is_direct) or args[0] in _SAME_IN_ALL_SETS:
        return
    from shmcache.client.requests.set_plans import keys_of

    from .sets import find_sets, note_one_set

    if keys_of(args):
        return
    if is_direct:
        find_sets(parse_target(url), timeout, this_node=True)
    elif client._sets.sole_client(args) is not None:
        note_one_set("one node", client._sets.keyless, len(client._sets.names))


def raw_replies(client: Any, commands: Sequence[Sequence[Any]]) -> list[Any]:
    """The protocol's replies to a pipeline on an open client's own set. Errors stand in their places."""
    from shmcache.client.requests.arguments import plain
    from shmcache.client.requests.shards import ShardPlanner

    steps = ShardPlanner(client._route, client._deadline(None)).steps([plain(tuple(command)) for command in commands])
    return list(client._drive(steps))


def check_running(name: str) -> None:
    """A killed instance leaves its directory and sockets, at which nobody answers. Raises InstanceNotFound."""
    from shmcache.protocol.shm.presence import is_running

    if not is_running(name):
        raise InstanceNotFound(f"instance {name!r} is not running: `shmcache history {name}` shows why it stopped")


def how_to_set(name: str, option: str, value: str) -> str:
    """Advice for restarting an instance with an option: an auto-started one has no command line."""
    from shmcache.protocol.shm.directory import Trait, traits_of

    if Trait.BACKGROUND not in traits_of(name):
        return f"start it with `serve --{option} {value}`"
    variable = f"SHMCACHE_{option.upper().replace('-', '_')}"
    return f"set {variable}={value} for the program that starts it, and run `shmcache stop {name}` (this empties the cache)"


def process_endpoint(name: str, part: str) -> str:
    """Where the relay or the keeper (`part`) of an instance on this host listens. Raises InstanceNotFound."""
    from shmcache.protocol.shm.directory import Directory
    from shmcache.server.common.paths import ipc_endpoint, socket_folder

    snapshot = Directory.open(name).snapshot()
    return ipc_endpoint(socket_folder(snapshot), name, part)


def call_supervisor(name: str, call: str, timeout: float = 5.0, **arguments: Any) -> dict[str, Any]:
    """A request to the supervisor of an instance on this host. Raises ShmcacheError."""
    from shmcache.protocol.shm.directory import Directory
    from shmcache.protocol.wire.supervisor_requests import ask_supervisor, socket_folder

    return ask_supervisor(socket_folder(Directory.open(name).snapshot()), name, call, timeout, **arguments)


def start_process(name: str, part: str, timeout: float = 5.0) -> None:
    """Have an instance start its relay or keeper, if it did without so far. Raises InstanceNotFound, ConfigError, Unavailable."""
    from shmcache.protocol.shm.progress import read_progress

    until = time.monotonic() + timeout
    while not call_supervisor(name, "start", role=part)["ready"]:
        if time.monotonic() > until:
            if (progress := read_progress(name)) and progress.operation != "snapshot":
                raise Unavailable(f"instance {name!r} is not ready ({progress}): try again later")
            raise Unavailable(f"the {part} of instance {name!r} did not start: see the instance's log")
        time.sleep(0.05)


def call_process(name: str, part: str, call: str, arguments: dict[str, Any] | None = None, timeout: float = 5.0) -> Any:
    """A control call to that process. Raises InstanceNotFound, and what `ControlChannel.call` does."""
    endpoint = process_endpoint(name, part)
    check_running(name)
    if not Path(endpoint.removeprefix("ipc://")).exists():
        relay_listen = how_to_set(name, "relay-listen", "tcp://HOST:PORT")
        raise Unavailable(f"instance {name!r} has no {part}: {_WITHOUT[part].format(relay_listen=relay_listen)}")
    with ControlChannel(timeout) as channel:
        return channel.call(endpoint, call, arguments)


def _options_for(endpoint: str, url: str | None) -> dict[str, str]:
    """The URL's options for a router, or for another port of its host."""
    from shmcache.client.routing.url import parse

    address = parse(url)
    same_host = [own for router, own in address.routers.items() if router.rpartition(":")[0] == endpoint.rpartition(":")[0]]
    return address.routers.get(endpoint) or next(iter(same_host), address.options)


class ControlChannel:
    """The command line's control calls, with the keys that a URL names."""

    def __init__(self, timeout: float, url: str | None = None) -> None:
        """`url`: of the router, for the keys that it may need. Raises ConfigError."""
        from shmcache.protocol.wire.control import Caller

        self._caller = Caller(self._prepare, is_interactive=True)
        self._url = url
        self.timeout = timeout

    def call(self, endpoint: str, name: str, arguments: dict[str, Any] | None = None, slot: int = 0, timeout: float | None = None) -> Any:
        """Result of one control call. Raises Unavailable, NotAuthorized, CacheTimeout, ResponseError, ProtocolError."""
        from shmcache.protocol.shm.directory import clock_lead_of
        from shmcache.protocol.wire.control import Call

        # A socket's file name begins with the name of its instance.
        lead_us = clock_lead_of(endpoint.rpartition("/")[2].partition(".")[0]).monotonic_us if endpoint.startswith("ipc://") else 0
        return self._caller.call(Call(endpoint, name, arguments or {}, slot, lead_us), timeout or self.timeout)

    def _prepare(self, socket: Any, endpoint: str) -> None:
        if endpoint.startswith("tcp://"):
            from shmcache.client.routing.access import find_access

            access = find_access(endpoint, _options_for(endpoint, self._url), {})
            if access is not None:
                access.secure(socket)

    def close(self) -> None:
        self._caller.close()

    def __enter__(self) -> "ControlChannel":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


@dataclass(frozen=True, slots=True)
class ShardAddress:
    """Where control calls to one shard's worker go."""

    shard: int
    endpoint: str
    slot: int


def router_shards(endpoint: str, topology: dict[str, Any]) -> list[ShardAddress]:
    first = {shard: slot for slot, _, shard in reversed(topology["slots"])}
    return [ShardAddress(shard, endpoint, slot) for shard, slot in sorted(first.items())]


def shard_addresses(target: Target, channel: ControlChannel) -> list[ShardAddress]:
    """One address per shard: the worker's own on this host, the router's otherwise. Raises InstanceNotFound, Unavailable."""
    if target.endpoint is not None:
        return router_shards(target.endpoint, channel.call(target.endpoint, "topology"))
    from shmcache.protocol.shm.directory import Directory

    snapshot = Directory.open(target.instance or DEFAULT_INSTANCE).snapshot()
    check_running(snapshot.instance)
    if any(not record.endpoints for record in snapshot.shards):
        raise Unavailable(f"instance {snapshot.instance!r} is {snapshot.state}: not all of its workers are running")
    # A worker looks only at its own requests' flags here, so any slot does; the first of the shard is exact.
    slots = [int.from_bytes(snapshot.slots[i : i + 2], "little") for i in range(0, len(snapshot.slots), 2)]
    return [ShardAddress(r.shard, r.endpoints[0], slots.index(r.shard)) for r in snapshot.shards]


def hub_address(target: Target, channel: ControlChannel) -> str | None:
    """Where control calls to the hub go; None if the instance carries no channels. Raises InstanceNotFound."""
    if target.endpoint is not None:
        from shmcache.protocol.wire.channels import seen_from

        endpoints = channel.call(target.endpoint, "channels")["endpoints"]
        return seen_from(endpoints[0], target.endpoint) if endpoints else None
    from shmcache.protocol.shm.directory import Directory

    snapshot = Directory.open(target.instance or DEFAULT_INSTANCE).snapshot()
    return snapshot.hub_endpoints[0] if snapshot.hub_endpoints and snapshot.hub_pid else None
