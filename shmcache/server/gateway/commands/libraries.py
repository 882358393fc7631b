"""Client libraries that take an answer to CLUSTER or SENTINEL MASTERS for the server's mode.

They name themselves before they send these.
"""

from ..connection import Connection


def detects_mode(client: Connection) -> bool:
    name, _, first_name = client.state.library
    return client.has_detecting_name or _is_detecting_library(name) or _is_detecting_library(first_name)


def _is_detecting_library(library: bytes) -> bool:
    """By CLIENT SETINFO: StackExchange.Redis, to whose name wrappers append theirs, rueidis and valkey-go."""
    return library.startswith((b"SE.Redis", b"rueidis")) or library == b"valkey"


def has_detecting_name(client_name: bytes) -> bool:
    """Releases of StackExchange.Redis without CLIENT SETINFO have this in their default client name."""
    return b"(SE.Redis-v" in client_name
