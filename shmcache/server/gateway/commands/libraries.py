"""Client libraries that switch to cluster mode if CLUSTER answers. They name themselves first."""


def detects_cluster(library: bytes) -> bool:
    """By CLIENT SETINFO: StackExchange.Redis, to whose name wrappers append theirs, rueidis and valkey-go."""
    return library.startswith((b"SE.Redis", b"rueidis")) or library == b"valkey"


def has_detecting_name(client_name: bytes) -> bool:
    """Releases of StackExchange.Redis without CLIENT SETINFO have this in their default client name."""
    return b"(SE.Redis-v" in client_name
