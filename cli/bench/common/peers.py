"""The peers that are measured in the same run: Redis, Valkey, Memcached and LMDB."""

import contextlib
import importlib
import shutil
import socket
import subprocess
import tempfile
from collections.abc import Iterator
from typing import Any, ClassVar, Final

from .launcher import PeerMissing, Process, free_port, program

_RUN_S_MAX: Final = 300
_REQUIREMENTS: Final = {"redis": "'redis[hiredis]>=8'"}
"""As in the `bench` extra: another parser or other defaults would change the comparisons."""


def library(module: str, title: str) -> Any:
    try:
        return importlib.import_module(module)
    except ImportError:
        requirement = _REQUIREMENTS.get(module, module)
        raise PeerMissing(f"{title} is not installed (pip install {requirement})") from None


def redis_programs() -> dict[str, str]:
    """The programs of Redis and, if it is installed, of Valkey, by their names in a row."""
    has_valkey = shutil.which("valkey-server") is not None
    return {"Redis": "redis-server"} | ({"Valkey": "valkey-server"} if has_valkey else {})


class _Peer(Process):
    """A server that listens at the Unix socket `path`."""

    START_S_MAX = 10.0
    START_ERROR: ClassVar[type[Exception]] = PeerMissing
    path: str

    def is_ready(self) -> bool:
        with socket.socket(socket.AF_UNIX) as probe:
            return probe.connect_ex(self.path) == 0


class Redis(_Peer):
    """A server that saves only on request. With `host`, it also listens there, at `port`."""

    def __init__(
        self,
        folder: str,
        *options: str,
        host: str = "",
        prefix: tuple[str, ...] = (),
        name: str = "redis-server",
        timeout_s: float | None = None,
        **launch: bool,
    ) -> None:
        redis = library("redis", "redis-py")
        self.path, self.port = f"{folder}/redis.sock", free_port() if host else 0
        # The backoff of a retry, seconds in some releases, would count as the time that Redis takes to load.
        self.client: Any = redis.Redis(
            unix_socket_path=self.path,
            retry=redis.retry.Retry(redis.backoff.NoBackoff(), 0),
            socket_timeout=timeout_s,
        )
        options += ("--bind", host, "--protected-mode", "no") if host else ()
        words = "--port", str(self.port), "--unixsocket", self.path, "--dir", folder, "--save", ""
        super().__init__(
            *prefix, program(name), *words, "--repl-diskless-sync-delay", "0", *options, **launch
        )

    def __exit__(self, *_: object) -> None:
        self.client.close()
        super().__exit__()


@contextlib.contextmanager
def redis_server(host: str = "", prefix: tuple[str, ...] = (), name: str = "redis-server") -> Iterator[Redis]:
    """An empty one in a temporary directory."""
    with (
        tempfile.TemporaryDirectory() as folder,
        Redis(folder, host=host, prefix=prefix, name=name) as server,
    ):
        server.client.ping()
        yield server


def redis_benchmark(*words: object) -> float:
    """The requests per second that redis-benchmark reports."""
    command = [program("redis-benchmark"), "--csv", *map(str, words)]
    text = subprocess.run(command, capture_output=True, text=True, timeout=_RUN_S_MAX, check=True).stdout
    return float(text.strip().splitlines()[-1].split(",")[1].strip('"'))


@contextlib.contextmanager
def memcached_socket(*options: str) -> Iterator[socket.socket]:
    """A connection to an empty memcached with one thread, as a shard has one worker."""
    with tempfile.TemporaryDirectory() as folder, socket.socket(socket.AF_UNIX) as connection:
        path = f"{folder}/memcached.sock"
        # As root, it starts only with -u.
        server = _Peer(program("memcached"), "-u", "root", "-s", path, "-t", "1", *options)
        server.path = path
        with server:
            connection.connect(path)
            yield connection


def exchange(connection: socket.socket, requests: bytes, end: bytes) -> bytes:
    """Send a pipeline and return its replies, the last of which ends with `end`."""
    connection.sendall(requests)
    replies = b""
    while not replies.endswith(end):
        if not (received := connection.recv(1 << 16)):
            raise PeerMissing("it closed the connection")
        replies += received
    return replies


def memcached_stats(connection: socket.socket) -> dict[str, str]:
    lines = exchange(connection, b"stats\r\n", b"END\r\n").decode().splitlines()[:-1]
    return {name: value for _, name, value in (line.split(" ", 2) for line in lines)}


@contextlib.contextmanager
def lmdb_store() -> Iterator[Any]:
    """An empty one in /dev/shm."""
    lmdb = library("lmdb", "lmdb")
    with (
        tempfile.TemporaryDirectory(dir="/dev/shm", prefix="bench-lmdb-") as folder,
        lmdb.open(folder, map_size=64 << 20) as store,
    ):
        yield store
