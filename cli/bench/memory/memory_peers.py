"""The workloads of `bench memory` on Redis and Memcached, whose resident memory counts as taken."""

import abc
import contextlib
import itertools
import math
import random
import socket
import statistics
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from typing import Final

import psutil

from ..common.launcher import PeerMissing
from ..common.peers import exchange, memcached_socket, memcached_stats, redis_server
from ..common.region import VALUE, key_of, memory_for
from ..common.results import Row, missing
from ..common.timing import cpu_time_ns

_PIPELINE: Final = 100
_KEY_BYTES: Final = len(key_of(0))
_Set = tuple[int, bytes, float]
"""A key's number, its value, and its deadline in Unix seconds or 0."""


class Peer(abc.ABC):
    """A new server that evicts by LRU beyond a limit. It ends with the stack. Raises PeerMissing."""

    _connection: socket.socket
    _process: psutil.Process
    _PING: tuple[bytes, bytes]

    def __init__(self, stack: contextlib.ExitStack, limit_bytes: int) -> None:
        self._start(stack, limit_bytes)
        self._empty_bytes = self._process.memory_info().rss

    def write(self, sets: Iterable[_Set]) -> None:
        requests = itertools.starmap(self._encode, sets)
        while packet := b"".join(itertools.islice(requests, _PIPELINE)):
            exchange(self._connection, packet + self._PING[0], self._PING[1])

    def taken_bytes(self) -> int:
        return max(1, self._process.memory_info().rss - self._empty_bytes)

    def cpu_s(self) -> float:
        return cpu_time_ns(self._process.pid) / 1e9

    @abc.abstractmethod
    def _start(self, stack: contextlib.ExitStack, limit_bytes: int) -> None: ...
    @abc.abstractmethod
    def _encode(self, number: int, value: bytes, deadline: float) -> bytes: ...
    @abc.abstractmethod
    def keys(self) -> int: ...
    @abc.abstractmethod
    def data_bytes(self) -> float:
        """Of all keys and values."""


class Redis(Peer):
    _PING = b"PING\r\n", b"+PONG\r\n"

    def _start(self, stack: contextlib.ExitStack, limit_bytes: int) -> None:
        server = stack.enter_context(redis_server())
        self._client, self._connection = server.client, stack.enter_context(socket.socket(socket.AF_UNIX))
        self._connection.connect(server.path)
        info = self._client.info()
        self._process = psutil.Process(server.pid)
        self._client.config_set("maxmemory-policy", "allkeys-lru")
        self._client.config_set("maxmemory", info["used_memory"] + limit_bytes)

    def _encode(self, number: int, value: bytes, deadline: float) -> bytes:
        start = b"$3\r\nSET\r\n$16\r\n%b\r\n$%d\r\n%b\r\n" % (key_of(number), len(value), value)
        return (
            b"*5\r\n%b$4\r\nPXAT\r\n$13\r\n%d\r\n" % (start, deadline * 1000)
            if deadline
            else b"*3\r\n" + start
        )

    def keys(self) -> int:
        return int(self._client.dbsize())

    def data_bytes(self) -> float:
        pipeline = self._client.pipeline(transaction=False)
        for key in self._client.scan(count=10_000)[1]:
            pipeline.strlen(key)
        return self.keys() * (_KEY_BYTES + statistics.fmean(pipeline.execute() or [0]))


class Memcached(Peer):
    _PING = b"mn\r\n", b"MN\r\n"

    def _start(self, stack: contextlib.ExitStack, limit_bytes: int) -> None:
        # The largest item must not exceed half of the memory.
        self._connection = stack.enter_context(memcached_socket("-m", str(limit_bytes >> 20), "-I", "512k"))
        self._process = psutil.Process(self._figure("pid"))
        self.write([(0, b"", 0)])
        self._header_bytes = self._figure("bytes") - _KEY_BYTES

    def _figure(self, name: str) -> int:
        return int(memcached_stats(self._connection)[name])

    def _encode(self, number: int, value: bytes, deadline: float) -> bytes:
        return b"set %b 0 %d %d noreply\r\n%b\r\n" % (key_of(number), math.ceil(deadline), len(value), value)

    def keys(self) -> int:
        return self._figure("curr_items")

    def data_bytes(self) -> float:
        return self._figure("bytes") - self.keys() * self._header_bytes


PEERS: Sequence[type[Peer]] = (Redis, Memcached)
Start = Callable[[int], Peer]
"""Starts a peer with that limit in bytes."""


def beside(rows: Iterable[Row], measure: Callable[[Start], Iterable[float]], higher: int = 0) -> list[Row]:
    """Each row once for each peer, whose results `measure` gives in the same order.

    In the first `higher` rows more is better.
    """
    rows, results, absent = list(rows), {}, []
    for kind in PEERS:
        try:
            with contextlib.ExitStack() as stack:
                found = measure(partial(kind, stack))
                results[kind.__name__] = list(itertools.islice(found, len(rows)))
        except PeerMissing as reason:
            absent.append(missing("memory", kind.__name__, str(reason)))

    def compared(at: int, row: Row, peer: str) -> Row:
        ours, theirs = row.value, results[peer][at]
        ratio = (ours / theirs if at < higher else theirs / ours) if ours and theirs else None
        return replace(row, peer=peer, peer_value=theirs, ratio=ratio)

    return ([compared(at, row, peer) for at, row in enumerate(rows) for peer in results] or rows) + absent


def changing_sizes(start: Start, limit_bytes: int, phases: Iterable[tuple[range, int]]) -> Iterator[float]:
    """After each phase of (value sizes, keys): keys and values / memory taken. Then the peak / the limit."""
    peer, numbers, chance, peak = start(limit_bytes), itertools.count(), random.Random(0), 0
    for sizes, keys in phases:
        values = [bytes(size) for size in sizes]
        for left in range(keys, 0, -100 * _PIPELINE):
            chosen = chance.choices(values, k=min(left, 100 * _PIPELINE))
            peer.write((next(numbers), value, 0) for value in chosen)
            peak = max(peak, peer.taken_bytes())
        yield peer.data_bytes() / peer.taken_bytes()
    yield peak / limit_bytes


def expiry(start: Start, keys: int, spread_s: float, settle_s: float) -> tuple[float, float, float]:
    """The share of a core, the longest delay, and the memory taken afterwards / before.

    Keys that are left `settle_s` after the last deadline are not waited for.
    """
    peer, step_s, ranks = start(memory_for(keys)), spread_s / keys, random.Random(0).sample(range(keys), keys)

    def write(first_s: float) -> None:
        peer.write((number, VALUE, first_s + rank * step_s) for number, rank in enumerate(ranks))

    began = time.time()
    write(began + 86_400)
    first_s = time.time() + 2 * (time.time() - began)
    write(first_s)
    time.sleep(max(0, first_s - time.time()))
    before_bytes, before_s, cpu_s, delay_s = peer.taken_bytes(), peer.cpu_s(), 0.0, 0.0
    while time.time() < first_s + spread_s + settle_s:
        time.sleep(0.1)
        if left := peer.keys():
            cpu_s = peer.cpu_s() - before_s
            delay_s = max(delay_s, time.time() - first_s - (keys - left) * step_s)
    return cpu_s / spread_s, delay_s, peer.taken_bytes() / before_bytes


def full_sets(start: Start, limit_bytes: int, filled: int, keys: int) -> Iterator[float]:
    """The server's CPU time for new keys, full / with room. It is the same for each of our policies."""
    times = []
    for peer in (start(limit_bytes), start(4 * limit_bytes)):
        peer.write((number, VALUE, 0) for number in range(filled))
        before_s = peer.cpu_s()
        peer.write((number, VALUE, 0) for number in range(filled, filled + keys))
        times.append(peer.cpu_s() - before_s)
    return itertools.repeat(times[0] / times[1])
