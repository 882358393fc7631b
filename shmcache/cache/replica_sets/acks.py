"""Which of a cache's commands wait for replicas (docs/internals/cluster.md). No I/O."""

from collections.abc import Sequence
from typing import Final

from ...client.core import ClientCore
from ...client.requests.options import NO_OPTIONS, RequestOptions
from ...client.routing.routes import LocalRoute, RouterRoute
from ...errors import ConfigError, DataError
from ...protocol.wire.needs import Ack
from ..arguments import Seconds, milliseconds
from ..background import Command
from .sets import set_clients

_DELETIONS: Final = frozenset({"DEL", "DELEX", "GETDEL", "FLUSHDB", "UNLEASE"})
_ACK_SHARE: Final = 0.8
"""Of the cache's timeout. The rest is for NotReplicated to arrive."""


def request_options(ack: Ack | None, max_staleness: Seconds | None, timeout: float) -> RequestOptions:
    """The options of a cache's client. Raises ConfigError."""
    if ack is None and max_staleness is None:
        return NO_OPTIONS
    try:
        most_s = None if max_staleness is None else milliseconds(max_staleness, "max_staleness", 0.001) / 1000
    except DataError as error:
        raise ConfigError(str(error)) from None
    return RequestOptions(ack=ack, ack_timeout=timeout * _ACK_SHARE if ack else None, max_staleness=most_s)


def in_cluster(client: ClientCore) -> bool:
    """False also if the client has not reached its server yet."""
    return client._route.set_epoch is not None or client._sets is not None


def is_standalone(client: ClientCore) -> bool:
    """Whether it is known, for this version of a local directory, that no command involves replicas."""
    return (native := client._standalone) is not None and native.is_current


def is_replicated(client: ClientCore) -> bool:
    """Whether the primary can change, with or without a cluster. False also before the first connection."""
    return not is_standalone(client) and (client._route.is_replicated or in_cluster(client))


def node_of(client: ClientCore) -> dict[object, object]:
    """By connected set: it changes with the primary, and with a node that answers the reads."""
    routes = {one.name: one.client._route for one in set_clients(client)}
    return {name: _node_of(route) for name, route in routes.items() if route.set_epoch is not None}


def _node_of(route: LocalRoute | RouterRoute) -> object:
    current = route.nodes.current if isinstance(route, RouterRoute) and route.nodes else None
    return route.set_epoch, current and current[0]


def is_critical(command: Command) -> bool:
    """Whether losing it in a failover would bring back a deleted value, or give a key to a second caller."""
    if command[0] == "SET":
        return command[3:4] in (("IFSTAMP",), ("IFEQ",))
    return command[0] in _DELETIONS or (command[0] == "PEXPIRE" and command[2] == 0)


def _is_transient(command: Command) -> bool:
    """Leases are not replicated."""
    return command[0] in ("LEASE", "LEAVE")


def depends_on_server(command: Command) -> bool:
    """Whether `client_for` needs a connected client to choose the `ack` of this command."""
    return is_critical(command) or _is_transient(command)


def without_ack[C: ClientCore](client: C) -> C:
    return client._without_ack() if client._options.ack or is_replicated(client) else client


def client_for[C: ClientCore](client: C, commands: Sequence[Command]) -> C:
    """The client with the `ack` that these commands need."""
    if not commands or not (client._options.ack or is_replicated(client)):
        return client
    if all(map(_is_transient, commands)):
        return client._without_ack()
    if client._options.ack is None and in_cluster(client) and any(map(is_critical, commands)):
        # The call times out first, so a silent standby counts as an outage.
        return client.with_options(ack="standby", ack_timeout=client.timeout / _ACK_SHARE)
    return client
