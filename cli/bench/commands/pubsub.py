"""PUBLISH to a subscriber, and fan-out to 100 of them, against Redis in the same run: by the own client, and by redis-py through the RESP port.

Latency: this process publishes, another one receives, and tells the clock of each arrival (one host, one clock). Fan-out: subscribers in a few
processes that do as little as possible, over a socket each: they count records of the hub's, or bytes of RESP; the publisher sends batches.
"""

import multiprocessing
import os
import selectors
import socket as sockets
import time
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any

import shmcache
from shmcache.protocol.wire.streams import FRAME, SUBSCRIBE, Records, record, stream_path

from ..common import temporary
from ..common.launcher import PeerMissing, free_port
from ..common.peers import redis_programs, redis_server
from ..common.region import VALUE
from ..common.results import Row, missing
from ..common.timing import percentiles

SUBSCRIBERS = 100
PROCESSES = 2
BATCH = 100
CHANNEL = b"bench"
PAUSE_S = 0.0005
"""Between two messages of the latency test, so that none waits for another."""
BLOCKS = 4
_READY = b"r"


def run(keys: int) -> list[Row]:
    """`keys` messages in each test."""
    port = free_port()
    options: dict[str, Any] = {"memory": 256 << 20, "channel_queue": 1_000_000, "resp": f"127.0.0.1:{port}"}
    with temporary.instance(**options) as name, shmcache.connect(f"shm://{name}", timeout=60) as client:
        hub = stream_path(temporary.snapshot_of(name).hub_endpoints[1])
        own = Side(f"shm://{name}", client.publish, lambda: client.publish_many([(CHANNEL, VALUE)] * BATCH), _count_records, hub)
        rows: list[Row] = []
        for title, program in redis_programs().items():
            try:
                with redis_server("127.0.0.1", name=program) as peer:
                    path, there = peer.path, peer.port
                    found = [
                        *_compare("local ", own, _by_redis(f"unix://{path}", path), keys),
                        *_compare("RESP ", _by_redis(f"redis://127.0.0.1:{port}", port), _by_redis(f"redis://127.0.0.1:{there}", there), keys),
                    ]
                rows += found if title == "Redis" else [replace(row, peer=title) for row in found]
            except PeerMissing as reason:
                rows += [*_compare("local ", own, None, keys), missing("pub/sub", title, str(reason))]
        return rows


@dataclass(frozen=True)
class Side:
    """One way to publish and to subscribe."""

    url: str
    """For a subscriber of the library."""
    publish: Callable[..., Any]
    publish_batch: Callable[[], Any]
    """BATCH messages."""
    count: Callable[..., None]
    """What a process of bare subscribers runs."""
    address: str | int
    """A unix socket's path, or a port of this host."""


def _by_redis(url: str, address: str | int) -> Side:
    import redis

    client = redis.Redis.from_url(url)

    def batch() -> None:
        pipeline = client.pipeline(transaction=False)
        for _ in range(BATCH):
            pipeline.publish(CHANNEL, VALUE)
        pipeline.execute()

    return Side(url, client.publish, batch, _count_resp, address)


def _compare(who: str, own: Side, peer: Side | None, messages: int) -> list[Row]:
    return [*_latency(who, own, peer, messages), _fan_out(who, own, peer, messages)]


# --- latency --------------------------------------------------------------------------------------
def _receive(url: str, messages: int, pipe: Any) -> None:
    """A subscriber process: arrival times of all messages, in blocks."""
    if url.startswith("shm://"):
        subscriber: Any = shmcache.connect(url).pubsub(ignore_subscribe_messages=True)
        subscriber.subscribe(CHANNEL)
    else:
        import redis

        peer: Any = redis.Redis.from_url(url)
        subscriber = peer.pubsub(ignore_subscribe_messages=True)
        subscriber.subscribe(CHANNEL)
        subscriber.get_message(timeout=5)
    pipe.send_bytes(_READY)
    clock = time.perf_counter_ns
    times: list[int] = []
    for message in subscriber.listen():
        if message["type"] == "message":
            times.append(clock())
            if len(times) == messages:
                break
    pipe.send(times)


def _block(side: Side, messages: int) -> list[int]:
    context = multiprocessing.get_context("spawn")
    ours, theirs = context.Pipe()
    process = context.Process(target=_receive, args=(side.url, messages, theirs), daemon=True)
    process.start()
    try:
        assert ours.recv_bytes() == _READY
        clock = time.perf_counter_ns
        sent = []
        for _ in range(messages):
            sent.append(clock())
            side.publish(CHANNEL, VALUE)
            time.sleep(PAUSE_S)
        arrived = ours.recv()
    finally:
        process.join(10)
        process.terminate()
    return [there - here for here, there in zip(sent, arrived, strict=True)]


def _latency(who: str, own: Side, peer: Side | None, messages: int) -> list[Row]:
    each = max(100, messages // BLOCKS)
    ours: list[int] = []
    theirs: list[int] = []
    # In turns, so that both see the same machine.
    for _ in range(BLOCKS):
        ours += _block(own, each)
        if peer is not None:
            theirs += _block(peer, each)
    mine = percentiles(ours)
    work = f"PUBLISH to a {who}subscriber"
    if not theirs:
        return [Row(f"{work}, p50", mine.p50_us, "us", p50_us=mine.p50_us, p99_us=mine.p99_us)]
    other = percentiles(theirs)
    return [
        Row(f"{work}, p50", mine.p50_us, "us", ">= Redis 7", "redis-py", other.p50_us,
            round(other.p50_us / mine.p50_us, 3), mine.p50_us, mine.p99_us, mine.p999_us),
        Row(f"{work}, p99", mine.p99_us, "us", "", "redis-py", other.p99_us,
            round(other.p99_us / mine.p99_us, 3)),
    ]  # fmt: skip


# --- fan-out --------------------------------------------------------------------------------------
def _connect(address: str | int) -> sockets.socket:
    if isinstance(address, int):
        return sockets.create_connection(("127.0.0.1", address))
    connection = sockets.socket(sockets.AF_UNIX)
    connection.connect(address)
    return connection


def _count_records(address: str | int, subscribers: int, messages: int, pipe: Any) -> None:
    selector = selectors.DefaultSelector()
    topic = b"c" + CHANNEL + b"\0"
    for _ in range(subscribers):
        connection = _connect(address)
        connection.sendall(record(SUBSCRIBE, topic) + record(SUBSCRIBE, b"?" + os.urandom(8) + topic))
        records = Records(1 << 20)
        while not records.feed(connection.recv(65536)):
            pass
        selector.register(connection, selectors.EVENT_READ, records)
    pipe.send_bytes(_READY)
    left = subscribers * messages
    at = len(topic)
    while left > 0:
        for key, _ in selector.select():
            for kind, frame in key.data.feed(key.fileobj.recv(65536)):  # type: ignore[union-attr]
                if kind == FRAME:
                    left -= _messages(frame, at)
    pipe.send(time.perf_counter())


def _messages(frame: bytes, at: int) -> int:
    """Number of messages in a frame, which are all of one size here, as `_count_resp` relies on too."""
    first = 64 + int.from_bytes(frame[at + 4 : at + 6], "little") + int.from_bytes(frame[at + 8 : at + 12], "little")
    return (len(frame) - at) // first


def _count_resp(address: str | int, subscribers: int, messages: int, pipe: Any) -> None:
    selector = selectors.DefaultSelector()
    confirmation = b"*3\r\n$9\r\nsubscribe\r\n$%d\r\n%s\r\n:1\r\n" % (len(CHANNEL), CHANNEL)
    for _ in range(subscribers):
        connection = _connect(address)
        connection.sendall(b"SUBSCRIBE %s\r\n" % CHANNEL)
        got = b""
        while len(got) < len(confirmation):
            got += connection.recv(65536)
        selector.register(connection, selectors.EVENT_READ)
    pipe.send_bytes(_READY)
    one = len(b"*3\r\n$7\r\nmessage\r\n$%d\r\n%s\r\n$%d\r\n%s\r\n" % (len(CHANNEL), CHANNEL, len(VALUE), VALUE))
    left = subscribers * messages * one
    while left > 0:
        for key, _ in selector.select():
            left -= len(key.fileobj.recv(65536))  # type: ignore[union-attr]
    pipe.send(time.perf_counter())


def _deliveries(side: Side, messages: int) -> float:
    """Messages per second, all subscribers together, until the last one has its last."""
    context = multiprocessing.get_context("spawn")
    pipes, processes = [], []
    for _ in range(PROCESSES):
        ours, theirs = context.Pipe()
        process = context.Process(target=side.count, args=(side.address, SUBSCRIBERS // PROCESSES, messages, theirs), daemon=True)
        process.start()
        pipes.append(ours)
        processes.append(process)
    try:
        for pipe in pipes:
            assert pipe.recv_bytes() == _READY
        started = time.perf_counter()
        for _ in range(messages // BATCH):
            side.publish_batch()
        ended: float = max(pipe.recv() for pipe in pipes)
    finally:
        for process in processes:
            process.join(10)
            process.terminate()
    return SUBSCRIBERS * messages / (ended - started)


def _fan_out(who: str, own: Side, peer: Side | None, messages: int) -> Row:
    messages = max(BATCH, messages // BATCH * BATCH)
    ours = theirs = 0.0
    for _ in range(2):
        ours = max(ours, _deliveries(own, messages))
        if peer is not None:
            theirs = max(theirs, _deliveries(peer, messages))
    work = f"fan-out to {SUBSCRIBERS} {who}subscribers"
    if not theirs:
        return Row(work, ours, "messages per s")
    note = "best of 2 alternating runs"
    return Row(work, ours, "messages per s", ">= Redis 7", "Redis", theirs, round(ours / theirs, 3), note=note)
