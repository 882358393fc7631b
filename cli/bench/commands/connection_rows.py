"""The rows `connections`: the server's CPU time for a client that connects, reads one key and leaves."""

import socket
import time
from typing import Final

from ..common import load
from ..common.contest import REPLY_S_MAX, RunFailed, Sample, Server, alternate, compare
from ..common.launcher import HOST
from ..common.results import Row

_PER_S: Final = 4000
"""Connections in a round, for each of its seconds."""
_NAMING: Final = [["CLIENT", "SETINFO", "LIB-NAME", "bench"], ["CLIENT", "SETINFO", "LIB-VER", "1.0"]]
HANDSHAKES: Final[dict[str, tuple[str, list[list[str]]]]] = {
    "plain": ("", []),
    "setinfo": (", after CLIENT SETINFO", _NAMING),
    "hello": (", after HELLO 3 and CLIENT SETINFO", [["HELLO", "3"], *_NAMING]),
}
"""As phpredis connects, as redis-py 7 does, and as redis-py 8 does."""


def connections(among: list[Server], name: str, seconds: float, rounds: int) -> list[Row]:
    title, handshake = HANDSHAKES[name]
    requests, count = (
        [load.encode([words]) for words in (*handshake, ["GET", "key"])],
        max(1, int(seconds * _PER_S)),
    )

    def measure(server: Server) -> Sample:
        with server.client() as client:
            client.set("key", "value")
        cpu_us = server.cpu_meter()
        for _ in range(count):
            with socket.create_connection((HOST, server.port), REPLY_S_MAX) as one:
                for request in requests:
                    one.sendall(request)
                    reply = one.recv(load.RECEIVE_BYTES_MAX)
                if reply != b"$5\r\nvalue\r\n":
                    raise RunFailed(f"GET at {server.name} got {reply!r}")
        time.sleep(0.01)  # for the last close
        return Sample(each := cpu_us() / count, each)

    target = ">= 0.5x" if name == "plain" else ""
    return compare(
        f"CPU time, a connection with one GET{title}", "us", target, alternate(among, rounds, measure)
    )
