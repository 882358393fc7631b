"""What `--advertise` means for the addresses that an instance gives to other hosts."""

from typing import Final

from ...config import Config
from ...errors import ConfigError

_WILDCARDS: Final = ("0.0.0.0", "[::]", "*")


def advertised_host(config: Config) -> str:
    """Empty for an instance that is not a node and has no `--advertise`. Raises ConfigError."""
    host = config.cluster.advertised_host
    if not host and config.cluster.cluster and config.network.listen:
        host = config.network.listen[0].removeprefix("tcp://").rpartition(":")[0]
    if host in _WILDCARDS:
        raise ConfigError(
            f"advertise: other nodes cannot connect to {host}: give --advertise NAME_OR_ADDRESS"
        )
    return host


def port_offset(config: Config) -> int | None:
    """See `Settings.port_offset`. Raises ConfigError if a port has no public counterpart."""
    if not config.cluster.advertised_port:
        return None
    offset = config.cluster.advertised_port - _port(config.network.listen[0])
    has_agent_above_relay = config.cluster.cluster and not config.cluster.agent_listen
    # With the number of ports above each that are in use, too.
    addresses = {
        "relay_listen": (config.replication.relay_listen, 2 if has_agent_above_relay else 1),
        "agent_listen": (config.cluster.agent_listen, 0),
        "channels_listen": (config.channels.channels_listen, 1),
        "resp": (config.resp.resp_port, 0),
        "resp_tls": (config.resp.resp_tls, 0),
        "resp_sentinel": (config.resp.resp_sentinel, 0),
        "resp_sentinel_tls": (config.resp.resp_sentinel_tls, 0),
    }
    for name, (address, more) in addresses.items():
        if not address:
            continue
        if not (port := _port(address)):
            raise ConfigError(f"{name}: a free port cannot be mapped: with a port in --advertise, choose one")
        if not 0 < port + offset <= 65535 - more:
            raise ConfigError(
                f"{name}: --advertise maps all ports by {offset:+}, which takes {address} out of the range "
                "1 to 65535: choose other ports"
            )
    return offset


def _port(address: str) -> int:
    port = address.rpartition(":")[2]
    return int(port) if port.isdecimal() else 0
