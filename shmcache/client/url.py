"""Where a client connects: `shm://NAME` or `tcp://HOST:PORT`, the latter with `?server_key=...`."""

import os
import re
from dataclasses import dataclass, field
from urllib.parse import unquote

from ..errors import ConfigError
from ..protocol.search import DEFAULT_INSTANCE

OPTIONS = ("server_key", "client_key", "curve")
_NAME = re.compile(r"[A-Za-z0-9_-]{1,40}", re.ASCII)
_HOST_AND_PORT = re.compile(r"[^/@\s]+:\d{1,5}")
_REDIS = ("redis", "rediss", "unix", "valkey", "valkeys")


@dataclass(frozen=True, slots=True)
class Address:
    """Exactly one is set: an instance on this host, or a router's endpoint."""

    instance: str | None = None
    endpoint: str | None = None
    options: dict[str, str] = field(default_factory=dict)
    """Those of OPTIONS that the URL of an endpoint has."""


def given_url(url: str | None) -> str | None:
    """The argument, else SHMCACHE_URL, in which a bare word names an instance. None: there is no address."""
    if url is None and (variable := os.environ.get("SHMCACHE_URL")):
        return variable if "://" in variable else f"shm://{variable}"
    return url


def parse(url: str | None) -> Address:
    """Raises `ConfigError`."""
    if url is None:
        return Address(instance=DEFAULT_INSTANCE)
    scheme, separator, rest = url.partition("://")
    rest, _, query = rest.partition("?")
    rest = rest.rstrip("/")
    if separator and scheme == "shm" and not query:
        if not _NAME.fullmatch(rest or DEFAULT_INSTANCE):
            raise ConfigError(f"{url!r}: an instance name must be 1 to 40 letters, digits, _ or -")
        return Address(instance=rest or DEFAULT_INSTANCE)
    if separator and scheme == "tcp":
        host, _, port = rest.rpartition(":")
        if host and port.isdecimal() and 0 < int(port) < 65536:
            return Address(endpoint=f"tcp://{host}:{int(port)}", options=_options(url, query))
    if scheme in _REDIS:
        raise ConfigError(
            f"{scheme}:// is the address of a Redis port, for Redis clients such as redis-py. This client "
            "needs shm://NAME for an instance on this host, or tcp://HOST:PORT for its router (`serve "
            "--listen`)"
        )
    scheme = "tcp" if _HOST_AND_PORT.fullmatch(url) else "shm" if _NAME.fullmatch(url) else ""
    meant = f"; is {scheme}://{url} meant?" if scheme else ""
    raise ConfigError(f"{url!r} is neither shm://NAME nor tcp://HOST:PORT{meant}")


def _options(url: str, query: str) -> dict[str, str]:
    options = {}
    for part in filter(None, query.split("&")):
        name, _, value = part.partition("=")
        if name not in OPTIONS:
            raise ConfigError(
                f"{url!r}: the query parameters are {', '.join(OPTIONS)}; in a key, & % # ? + must be "
                "percent-encoded (`shmcache keys show --url`)"
            )
        options[name] = unquote(value)
    return options
