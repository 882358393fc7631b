"""Options that stand for several others. An option that is given explicitly always wins."""

import os

from ..errors import ConfigError
from .cluster_options import ClusterConfig
from .options import PORTS_PER_NODE, ChannelsConfig, Group, NetworkConfig, ReplicationConfig, SecurityConfig


def _with_defaults[G: Group](group: G, **values: str) -> G:
    return group.model_copy(update={name: one for name, one in values.items() if not getattr(group, name)})


def expand_keys(security: SecurityConfig) -> SecurityConfig:
    """`--keys`."""
    if not (directory := security.keys):
        return security
    secret, public = (os.path.join(directory, name) for name in ("node.key", "node.pub"))
    return _with_defaults(security, server_key=secret, peer_keys=public, authorized=directory)


def expand_ports(
    network: NetworkConfig, replication: ReplicationConfig, channels: ChannelsConfig, cluster: ClusterConfig
) -> dict[str, Group]:
    """The groups that a range of ports changes, by name. Raises ConfigError.

        PORT    router
        + 1     relay, whose log stream takes the next port and the agent the one after that
        + 4     hub, whose messages take the next port

    A single port takes no neighbours, because they may be those of other instances. But free ports cannot be
    mapped, so a port in `--advertise` implies the range.
    """
    host, _, ports = (network.listen[0] if network.listen else "").rpartition(":")
    first, is_range, _ = ports.partition("-")
    if not is_range and not cluster.advertised_port:
        return {}
    if not first.isdecimal() or not 0 < int(first) <= 65536 - PORTS_PER_NODE:
        raise ConfigError(
            f"advertise: a port needs --listen with a fixed port, and the {PORTS_PER_NODE - 1} above it"
        )
    return {
        "network": network.model_copy(update={"listen": (f"{host}:{first}", *network.listen[1:])}),
        "replication": _with_defaults(replication, relay_listen=f"{host}:{int(first) + 1}"),
        "channels": _with_defaults(channels, channels_listen=f"{host}:{int(first) + 4}"),
    }
