"""Where a client connects: `memory://[NAME]`, `shm://NAME` or `tcp://HOST:PORT[,HOST:PORT...]`, the latter with `?server_key=...`."""

import os
import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from urllib.parse import unquote

from ...errors import ConfigError
from ...limits import CLIENT_NODES_MAX
from ...protocol.shm.search import DEFAULT_INSTANCE

OPTIONS = ("server_key", "client_key", "curve")
Url = str | Sequence[str]
"""One URL, or those of a cluster's nodes."""
MEMORY = "memory://"
_PRIVATE = "~"
"""It starts the random name of a private `memory://` cache, by which its clients find it."""
_DIRECT = "direct"
_NEXT_URL = re.compile(r",\s*(?=[a-z]+://)")
_HOST = re.compile(r"[\w\[:][\w.:;%\[\]-]*")
_NAME = re.compile(r"[A-Za-z0-9_-]{1,40}", re.ASCII)
_HOST_AND_PORT = re.compile(r"[^/@\s]+:\d{1,5}")
_REDIS = ("redis", "rediss", "unix", "valkey", "valkeys")


@dataclass(frozen=True, slots=True)
class Address:
    """Exactly one is set: an instance on this host, or a router's endpoint."""

    instance: str | None = None
    endpoint: str | None = None
    """The first of `routers`."""
    options: dict[str, str] = field(default_factory=dict)
    """Those of OPTIONS that the URL of an endpoint has."""
    routers: dict[str, dict[str, str]] = field(default_factory=dict)
    """All endpoints, each with its options. Only `server_key` may differ among them."""
    is_direct: bool = False
    """Whether the client stays with this node of a cluster, also if it is not the primary or a key's owner."""


def given_url(url: Url | None) -> str | None:
    """The argument, else SHMCACHE_URL, in which a bare word names an instance. None: there is no address.

    Each `memory://` argument gets a name of its own. In the variable it names one cache for the whole process.
    """
    if url is None and (variable := os.environ.get("SHMCACHE_URL")):
        url = variable if ":" in variable else f"shm://{variable}"
        url += DEFAULT_INSTANCE if url == MEMORY else ""
    elif url is not None:
        url = _joined(url)
        url += _PRIVATE + os.urandom(8).hex() if url == MEMORY else ""
    return url


def memory_name(url: str | None) -> str | None:
    """The name in a result of `given_url`; None unless it is a `memory://` address. Raises ConfigError."""
    if url is None or not url.startswith(MEMORY):
        return None
    name = url.removeprefix(MEMORY).rstrip("/")
    if not _NAME.fullmatch(name.removeprefix(_PRIVATE)):
        raise ConfigError(
            f"{url!r}: memory:// stands alone, or takes a name of 1 to 40 letters, digits, _ or -. "
            "SHMCACHE_MEMORY sets its size"
        )
    return name


def is_private_name(name: str) -> bool:
    return name.startswith(_PRIVATE)


def _joined(url: Url) -> str:
    if isinstance(url, str):
        return url
    if not isinstance(url, Sequence) or not url or not all(isinstance(one, str) for one in url):
        raise ConfigError(f"a URL must be a string or a non-empty list of strings, not {url!r}")
    for one in url:
        parse(one)
    return ",".join(url)


def router_address(text: str) -> str | None:
    """`tcp://HOST:PORT` in its normal form; None if the text is no such address."""
    host, _, port = text.removeprefix("tcp://").rpartition(":")
    is_valid = text.startswith("tcp://") and _HOST.fullmatch(host) and port.isdecimal() and 0 < int(port[:9]) < 65536
    return f"tcp://{host}:{int(port)}" if is_valid else None


def parse(url: Url | None) -> Address:
    """Raises `ConfigError`."""
    if url is None:
        return Address(instance=DEFAULT_INSTANCE)
    url = _joined(url)
    parts = [_parse_one(part) for part in _NEXT_URL.split(url)]
    if len(parts) == 1 and parts[0].instance:
        return parts[0]
    if any(part.instance for part in parts):
        raise ConfigError(f"{url!r}: several addresses must all be tcp://; shm://NAME stands alone")
    shared: dict[str, str] = {}
    for name, value in (pair for part in parts for pair in part.options.items()):
        if shared.setdefault(name, value) != value and name != "server_key":
            raise ConfigError(f"{url!r}: {name} must be the same for all addresses")
    routers = {endpoint: shared | part.options for part in parts for endpoint in part.routers}
    is_direct = any(part.is_direct for part in parts)
    if len(routers) > CLIENT_NODES_MAX:
        raise ConfigError(f"a URL can have at most {CLIENT_NODES_MAX} addresses, not {len(routers)}")
    if is_direct and len(routers) > 1:
        raise ConfigError(f"{url!r}: direct=true needs a single address")
    first = next(iter(routers))
    return Address(None, first, routers[first], routers, is_direct)


def _parse_one(url: str) -> Address:
    scheme, separator, rest = url.partition("://")
    rest, _, query = rest.partition("?")
    rest = rest.rstrip("/")
    if separator and scheme == "shm" and query in ("", f"{_DIRECT}=true", f"{_DIRECT}=false"):
        if not _NAME.fullmatch(rest or DEFAULT_INSTANCE):
            raise ConfigError(f"{url!r}: an instance name must be 1 to 40 letters, digits, _ or -")
        return Address(instance=rest or DEFAULT_INSTANCE, is_direct=query.endswith("true"))
    if separator and scheme == "tcp":
        places = rest.split(",")
        endpoints = [found for place in places if (found := router_address(f"tcp://{place.strip()}"))]
        if len(endpoints) == len(places):
            options = _options(url, query)
            direct = options.pop(_DIRECT, "false")
            if direct not in ("true", "false"):
                raise ConfigError(f"{url!r}: direct must be true or false")
            return Address(None, endpoints[0], options, dict.fromkeys(endpoints, options), direct == "true")
        if len(places) > 1:
            raise ConfigError(f"{url!r}: each of several addresses must be HOST:PORT")
    if separator and scheme == "memory":
        raise ConfigError(
            f"{url!r} is a cache inside one Python process, so nothing else can reach it or stand beside it in a "
            "list: use shm://NAME for an instance that several processes share"
        )
    if scheme in _REDIS:
        raise ConfigError(
            f"{scheme}:// is the address of a Redis port, for Redis clients such as redis-py. This client "
            "needs shm://NAME for an instance on this host, or tcp://HOST:PORT for its router (`serve "
            "--listen`)"
        )
    scheme = "tcp" if _HOST_AND_PORT.fullmatch(url) else "shm" if _NAME.fullmatch(url) else ""
    meant = (
        "; is memory:// meant?"
        if url.strip(":/") == "memory"
        else f"; is {scheme}://{url} meant?"
        if scheme
        else ""
    )
    raise ConfigError(f"{url!r} is neither shm://NAME nor tcp://HOST:PORT nor memory://{meant}")


def _options(url: str, query: str) -> dict[str, str]:
    options = {}
    for part in filter(None, query.split("&")):
        name, _, value = part.partition("=")
        if name not in (*OPTIONS, _DIRECT):
            raise ConfigError(
                f"{url!r}: the query parameters are {', '.join(OPTIONS)}, {_DIRECT}; in a key, & % # ? + must be "
                "percent-encoded (`shmcache keys show --url`)"
            )
        options[name] = unquote(value)
    return options
