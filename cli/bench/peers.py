"""Peers that are measured in the same run: started for it on a unix socket, ended with it."""

import contextlib
import importlib.util
import shutil
import socket as sockets
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

START_S_MAX = 10.0


class PeerMissing(Exception):
    """The peer is not installed; the text says what is missing."""


def program(name: str) -> str:
    path = shutil.which(name)
    if path is None:
        raise PeerMissing(f"{name} is not installed")
    return path


def _accepts(path: Path) -> bool:
    with sockets.socket(sockets.AF_UNIX) as probe:
        return probe.connect_ex(str(path)) == 0


@contextlib.contextmanager
def _running(command: list[str], socket: Path) -> Iterator[None]:
    process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    try:
        until = time.monotonic() + START_S_MAX
        while not _accepts(socket):
            if time.monotonic() > until or process.poll() is not None:
                raise PeerMissing(f"{command[0]} did not start")
            time.sleep(0.01)
        yield
    finally:
        process.terminate()
        process.wait()


def free_port(host: str) -> int:
    """A port of this host's address that nothing listens at just now."""
    with sockets.socket() as probe:
        # An address of another namespace is free there, too, as nothing else is in it.
        probe.bind((host if host.startswith("127.") else "127.0.0.1", 0))
        return int(probe.getsockname()[1])


def redis_client(path: str, **options: Any) -> Any:
    """Without retries: their backoff, seconds long in some releases of redis-py, would count as the time that Redis takes to load."""
    from redis import Redis
    from redis.backoff import NoBackoff
    from redis.retry import Retry

    return Redis(unix_socket_path=path, retry=Retry(NoBackoff(), 0), **options)


@contextlib.contextmanager
def redis_server(host: str = "", prefix: tuple[str, ...] = (), name: str = "redis-server") -> Iterator[tuple[Any, Path]]:
    """redis-py's client of a fresh redis-server (or another one of that `name`) without persistence, and its socket; with `host` it listens at a free
    port there too, started behind the words of `prefix`.
    """
    if importlib.util.find_spec("redis") is None:
        raise PeerMissing("redis-py is not installed (pip install 'shmcache[bench]')")
    with tempfile.TemporaryDirectory() as folder:
        socket = Path(folder) / "redis.sock"
        port = ["--port", str(free_port(host)), "--bind", host, "--protected-mode", "no"] if host else ["--port", "0"]
        command = [*prefix, program(name), *port, "--unixsocket", str(socket), "--save", "", "--appendonly", "no", "--dir", folder, "--repl-diskless-sync-delay", "0"]
        with _running(command, socket):
            client = redis_client(str(socket))
            client.ping()
            yield client, socket
            client.close()


@contextlib.contextmanager
def memcached_socket(*options: str) -> Iterator[sockets.socket]:
    """A connection to a fresh memcached over a unix socket."""
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder) / "memcached.sock"
        # As root it insists on being told whose rights it takes; -t 1: one thread, as one worker.
        with _running([program("memcached"), "-u", "root", "-s", str(path), "-t", "1", *options], path):
            connection = sockets.socket(sockets.AF_UNIX)
            connection.connect(str(path))
            try:
                yield connection
            finally:
                connection.close()


def exchange(connection: sockets.socket, requests: bytes, end: bytes) -> bytes:
    """Send a pipeline and return its replies, the last of which ends with `end`."""
    connection.sendall(requests)
    replies = b""
    while not replies.endswith(end):
        if not (received := connection.recv(1 << 16)):
            raise PeerMissing("it closed the connection")
        replies += received
    return replies


def memcached_stats(connection: sockets.socket) -> dict[str, str]:
    lines = exchange(connection, b"stats\r\n", b"END\r\n").decode().splitlines()[:-1]
    return {name: value for _, name, value in (line.split(" ", 2) for line in lines)}
