"""The address of a Redis server with its credentials, and a connection that returns raw replies."""

import contextlib
import os
from collections.abc import Iterator, Sequence
from typing import Any, Final
from urllib.parse import quote, urlsplit

from shmcache.errors import ConfigError, NotAuthorized, Unavailable
from shmcache.limits import FOLLOW_PROBE_TIMEOUT_S, REDIS_TIMEOUT_S

from .loading import ImportFailed

try:
    import redis as redis
except ImportError:
    raise ConfigError("importing from Redis requires redis-py: pip install redis") from None

_PASSWORD: Final = "REDISCLI_AUTH"
LENGTH_COMMANDS: Final = {
    b"string": b"STRLEN",
    b"hash": b"HLEN",
    b"list": b"LLEN",
    b"set": b"SCARD",
    b"zset": b"ZCARD",
    b"stream": b"XLEN",
}
"""By the reply to TYPE."""
Words = Sequence[bytes | str | int]


def _joined(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


class Address:
    """A redis://, rediss:// or unix:// URL. Raises ConfigError."""

    def __init__(self, url: str) -> None:
        self.url = url
        try:
            database = urlsplit(url).path.strip("/")
            if not url.startswith("unix:") and database and not database.isdecimal():
                # redis-py would take it for database 0.
                raise ValueError(f"{database!r} is not a database number")
            where = self.pool().connection_kwargs
        except (ValueError, redis.RedisError) as error:
            raise ConfigError(f"expected redis://[USER:PASSWORD@]HOST:PORT/DATABASE: {error}") from None
        self.host: str = where.get("host", "localhost")
        self.port: int = where.get("port", 6379)
        self.path: str = where.get("path", "")
        self.database: int | None = int(where["db"]) if "db" in where else None
        self.shown = f"{url.partition('://')[0]}://{self.path or _joined(self.host, self.port)}"
        """Without the user and the password, so that it can be printed and stored."""
        self.shown += "" if self.database is None else f"/{self.database}"

    def pool(self, timeout_s: float = REDIS_TIMEOUT_S, **options: Any) -> Any:
        # redis-py 8 would send HELLO, which Redis has only since 6.0.
        options |= {"protocol": 2, "socket_timeout": timeout_s}
        options.setdefault("socket_connect_timeout", timeout_s)
        # Empty credentials ask for no AUTH. redis-py prefers the URL's password to this one.
        if (password := os.environ.get(_PASSWORD)) and not urlsplit(self.url).netloc.startswith(("@", ":@")):
            options["password"] = password
        return redis.ConnectionPool.from_url(self.url, **options)

    def sibling(self, host: str, port: int) -> "Address":
        """Another server with the same credentials and options. An empty `host` is this one's."""
        url = urlsplit(self.url)
        host = host or self.host
        user, at, _ = url.netloc.rpartition("@")
        scheme, path = ("redis", "") if url.scheme == "unix" else (url.scheme, url.path)
        return Address(f"{scheme}://{user}{at}{_joined(host, port)}{path}?{url.query}")

    def of_sentinel(self, password: str | None) -> "Address":
        """Without a database. None keeps the credentials, and an empty password sends no AUTH."""
        url = urlsplit(self.url)
        place = url.netloc
        if password is not None:
            place = f"{password and ':'}{quote(password, safe='')}@{place.rpartition('@')[2]}"
        return Address(f"{url.scheme}://{place}{self.path}?{url.query}")

    @contextlib.contextmanager
    def asking(self) -> Iterator[None]:
        """Turns redis-py's errors into NotAuthorized, Unavailable and ImportFailed."""
        try:
            yield
        except (redis.AuthenticationError, redis.exceptions.NoPermissionError) as error:
            raise NotAuthorized(f"{self.shown} denied access: {error}") from None
        except (redis.ConnectionError, redis.TimeoutError, OSError) as error:
            raise Unavailable(f"{self.shown}: {error}") from None
        except redis.RedisError as error:
            raise ImportFailed(f"{self.shown}: {error}") from None


class Node:
    """One connection, for one thread. It reconnects by itself. Raises what `Address.asking` does."""

    def __init__(self, address: Address, timeout_s: float = REDIS_TIMEOUT_S) -> None:
        self.address = address
        with address.asking():
            try:
                pool = address.pool(timeout_s, socket_connect_timeout=FOLLOW_PROBE_TIMEOUT_S)
                self.connection: Any = pool.make_connection()
            except TypeError as error:
                raise ConfigError(f"{address.shown} has an unknown option: {error}") from None

    def pipeline(self, commands: Sequence[Words]) -> list[Any]:
        """The replies, with error replies as exception objects."""
        replies: list[Any] = []
        connection = self.connection
        with self.address.asking():
            self._drop_if_closed()
            connection.send_packed_command(connection.pack_commands(commands))
            for _ in commands:
                try:
                    replies.append(connection.read_response())
                except redis.ResponseError as error:
                    replies.append(error)
        return replies

    def _drop_if_closed(self) -> None:
        """CLIENT KILL and Redis' `timeout` close idle connections."""
        self.connection.connect()
        with contextlib.suppress(redis.ConnectionError):
            if not self.connection.can_read():
                return
        self.connection.disconnect()

    def checked(self, reply: Any) -> Any:
        """Raises an error reply."""
        if isinstance(reply, Exception):
            with self.address.asking():
                raise reply
        return reply

    def call(self, *words: bytes | str | int) -> Any:
        return self.checked(self.pipeline([words])[0])

    def close(self) -> None:
        self.connection.disconnect()


def as_dict(reply: list[bytes]) -> dict[str, str]:
    """Of a flat list of names and values."""
    texts = [word.decode("utf-8", "replace") for word in reply]
    return dict(zip(texts[::2], texts[1::2], strict=True))
