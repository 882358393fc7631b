"""Endpoints of cluster nodes, which also tell the channels what a connection is for.

    tcp://HOST:PORT?USE[=SERVER_KEY][#EPOCH]

Channels are pooled by endpoint. So a probe never queues behind a large request, and a connection from before
a failover, whose host may have vanished, is not used after it.
"""

from typing import Final

UNIX: Final = "unix://"
"""The scheme of a plain socket to the hub on this host."""
MEMORY_HUB: Final = "memory://hub"
"""The hub inside this process."""
DATA: Final = "data"
"""A message is accepted only while the connection exists, so an unsent write can go to another node."""
PROBE: Final = "probe"
"""A message waits for the connection. It is sent again on each new one, and has no session."""
REFUSED: Final = "NOAUTH"
"""The code of a reply that the client makes itself: the server refuses the keys."""
LOST: Final = "LOST"
"""Likewise: a process on this host has exited with the request."""
FORGOTTEN: Final = "FORGOTTEN"
"""Likewise: the router no longer has the reply. The write has probably run, so it is not repeated."""


def marked(address: str, use: str, server_key: bytes | None, epoch: int | None = None) -> str:
    key = "" if server_key is None else f"={server_key.hex()}"
    return f"{address}?{use}{key}" + ("" if epoch is None else f"#{epoch}")


def unmarked(endpoint: str) -> tuple[str, str, bytes | None]:
    """The address, use and server key. The use is empty for an endpoint without a mark."""
    if not endpoint.startswith("tcp://"):
        return endpoint, "", None
    address, _, mark = endpoint.partition("?")
    use, _, key = mark.partition("#")[0].partition("=")
    return address, use, bytes.fromhex(key) or None
