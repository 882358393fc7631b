"""Lines between local clients and workers: what a client can do to one, and what becomes of them."""

import contextlib
import os
import socket
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

import shmcache
from shmcache import _engine
from shmcache.protocol.shm.directory import Directory
from shmcache.protocol.wire import codec, frames
from shmcache.protocol.wire.lines import SCHEME, Opening, accept_line, endpoint_of
from tests.support.instance import RunningInstance, running_instance, wait_until
from tests.support.signals import suspend

PING = codec.encode_commands([("PING",)])


@pytest.fixture(scope="module")
def instance() -> Iterator[RunningInstance]:
    with running_instance(workers=1) as found:
        yield found


def endpoint(instance: RunningInstance) -> str:
    return instance.snapshot().shards[0].endpoints[-1]


def open_line(instance: RunningInstance, **options: bool) -> _engine.Line:
    opening = Opening(endpoint(instance), waits=True, **options)
    line = wait_until(opening.line, 5)
    assert isinstance(line, _engine.Line)
    return line


def answer(line: _engine.Line, payload: bytes = PING, **header: int) -> tuple[frames.Header, bytes]:
    line.send(frames.pack_header(**header), payload)
    found = wait_until(line.wait, 10)
    return frames.unpack_header(found[0]), found[1]


@pytest.mark.parametrize("is_large", [False, True])
def test_messages_as_documented(instance: RunningInstance, is_large: bool) -> None:
    """docs/internals/protocol.md by hand: a batch, a control call, a refused one, and a value of several rings' size both ways."""
    line = open_line(instance, is_large=is_large)
    head, payload = answer(line, request_id=7)
    assert (head.request_id, codec.decode_results(payload)) == (7, ["PONG"])
    head, payload = answer(line, codec.encode_control("topology", {}), flags=frames.CONTROL)
    assert codec.decode_results(payload)[0]["instance"] == instance.name
    head, _ = answer(line, b"nonsense")
    assert head.flags & frames.ERROR
    value = os.urandom(3_000_000)
    _, payload = answer(line, codec.encode_commands([("SET", "large", value), ("GETRANGE", "large", 0, -1)]))
    assert codec.decode_results(payload) == ["OK", value]


def test_a_client_that_breaks_the_protocol_is_cut_off_and_nobody_else(instance: RunningInstance) -> None:
    """It has the memory of its own line only, and cannot take that away from the worker."""
    with shmcache.connect(instance.url) as cache:
        cache.set("k", 1)
        path = endpoint(instance).removeprefix(SCHEME)
        for damage in (b"\xff" * 8, b"\x01" + bytes(7)):
            with socket.socket(socket.AF_UNIX) as bell:
                bell.connect(path)
                _, (memory,), _, _ = socket.recv_fds(bell, 1, 1)
                with pytest.raises(PermissionError):
                    os.ftruncate(memory, 0)
                # The head of the requests (layout/line.rs).
                os.pwrite(memory, damage, 64)
                # A worker that is awake finds the damage and closes the socket before it is woken.
                with contextlib.suppress(BrokenPipeError):
                    bell.send(b"\0")
                bell.settimeout(10)
                with contextlib.suppress(ConnectionResetError):
                    assert bell.recv(1) == b"", "closed"
                os.close(memory)
        assert cache.incr("k") == 2


def test_lines_end_with_their_clients(instance: RunningInstance) -> None:
    """Each thread has a line of its own while it asks; closed clients leave none."""

    def lines() -> int:
        # A descriptor each; what else a worker has open does not change here.
        return len(os.listdir(f"/proc/{instance.worker_pid()}/fd"))

    before = lines()
    barrier = threading.Barrier(20)

    def work(cache: shmcache.Client) -> None:
        barrier.wait()
        for _ in range(50):
            cache.incr("n")

    with shmcache.connect(instance.url) as cache, ThreadPoolExecutor(20) as pool:
        list(pool.map(work, [cache] * 20))
        assert int(cache.get("n")) == 1000
        assert lines() > before
    wait_until(lambda: lines() <= before + 1, 10, "descriptors of ended lines are closed")


def test_a_worker_that_is_killed_ends_its_lines(instance: RunningInstance) -> None:
    """Whoever waits hears of it at once, and a line to the predecessor is never used for the next worker."""
    line = open_line(instance)
    with shmcache.connect(instance.url) as cache:
        cache.set("k", 1)
        suspend(instance.worker_pid())
        line.send(frames.pack_header(), PING)
        generation = instance.kill_worker()
        with pytest.raises(_engine.LineGone):
            wait_until(line.wait, 10)
        assert cache.incr("k") == 2
        instance.wait_healed(0, generation)
        assert cache.incr("k") == 3


def test_a_client_that_does_not_read_harms_nobody(instance: RunningInstance) -> None:
    """Its reply has no room, and another request waits behind it: the worker goes on with others, and with this one when it reads."""
    line = open_line(instance)
    with shmcache.connect(instance.url) as cache:
        cache.set("large", bytes(200_000))
        for number in (1, 2):
            line.send(frames.pack_header(request_id=number), codec.encode_commands([("GETRANGE", "large", 0, -1)]))
            if number == 1:
                # So that the second is one that the worker has not taken.
                wait_until(lambda: line.taken == line.sent, 5)
        assert [cache.incr("others") for _ in range(5)] == [1, 2, 3, 4, 5]
    for number in (1, 2):
        header, payload = wait_until(line.wait, 10)
        assert frames.unpack_header(header).request_id == number
        assert codec.decode_results(payload) == [bytes(200_000)]


def test_busy_lines_keep_nobody_waiting(instance: RunningInstance) -> None:
    """Who rings, connects, or comes by ZeroMQ is heard while others ask without a pause."""
    is_over = threading.Event()
    slow = codec.encode_commands([("BITCOUNT", "large")] * 10)

    def ask() -> None:
        """So many at a time that the worker always has another one."""
        line = open_line(instance)
        for _ in range(20):
            line.send(frames.pack_header(), slow)
        while not is_over.is_set():
            if line.wait() is not None:
                line.send(frames.pack_header(), slow)

    with ThreadPoolExecutor() as threads, shmcache.connect(instance.url) as asleep:
        asleep.set("large", bytes(1_000_000))
        asleep.incr("busy")
        asked = [threads.submit(ask)]
        try:
            for number in range(2, 12):
                assert asleep.incr("busy") == number
                with shmcache.connect(instance.url, timeout=5) as new:
                    assert new.set("new", number)
        finally:
            is_over.set()
        for one in asked:
            one.result()


def test_no_more_lines_than_allowed(tmp_path) -> None:
    """One more is closed at once; a place that becomes free is given again."""
    lines = _engine.Lines(1 << 20)
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as listener:
        listener.bind(str(tmp_path / "s"))
        listener.listen()
        first = Opening(f"{SCHEME}{tmp_path}/s", waits=True)
        assert accept_line(listener, lines, 1) is not None
        assert first.line() is not None
        second = Opening(f"{SCHEME}{tmp_path}/s", waits=True)
        assert accept_line(listener, lines, 1) is None
        with pytest.raises(OSError, match="refused a shared-memory channel"):
            second.line()
        second.close()


def test_a_server_without_lines_is_asked_by_zeromq() -> None:
    """Its directory names one endpoint, which is used as it is."""
    assert endpoint_of("ipc:///run/a.w0.sock", 5, 1) == "ipc:///run/a.w0.sock"
    assert endpoint_of("line:///run/a.w0.line", 5, 1) != endpoint_of("line:///run/a.w0.line", 6, 1)


def test_the_directory_names_both(instance: RunningInstance) -> None:
    assert [name.partition(":")[0] for name in Directory.open(instance.name).snapshot().shards[0].endpoints] == ["ipc", "line"]
