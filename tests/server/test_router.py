"""The router: reads out of shared memory, writes by lines to the workers."""

import os
import signal
import threading
import time
from collections.abc import Iterator

import pytest

import shmcache
from shmcache.errors import ShmcacheError
from shmcache.protocol.wire import frames
from tests.support.instance import RunningInstance, running_instance, wait_until
from tests.support.signals import suspend
from tests.support.wire import wire


@pytest.fixture(scope="module")
def instance() -> Iterator[RunningInstance]:
    with running_instance(workers=2) as found:
        yield found


def test_reads_need_no_worker(instance: RunningInstance) -> None:
    """While both are stopped every kind of read is answered, from several shards as well; a write is not."""
    with shmcache.connect(instance.tcp) as remote:
        remote.mset({"{a}1": b"one", "{b}1": b"other"})
        remote.hset("hash", "field", b"value")
        workers = [instance.worker_pid(shard) for shard in range(2)]
        for pid in workers:
            suspend(pid)
        try:
            assert remote.get("{a}1") == b"one"
            assert remote.get("nosuch") is None
            assert remote.mget("{a}1", "{b}1") == [b"one", b"other"]
            assert remote.hgetall("hash") == {b"field": b"value"}
            with pytest.raises(shmcache.errors.WrongType):
                remote.get("hash")
            with pytest.raises(ShmcacheError):
                remote.set("{a}1", b"late", timeout=0.2)
        finally:
            for pid in workers:
                os.kill(pid, signal.SIGCONT)
        wait_until(lambda: remote.set("{a}2", b"1"))
        assert remote.get("{a}1") == b"one"


def test_a_read_does_not_overtake_its_clients_write(instance: RunningInstance) -> None:
    """Sent without waiting, both are answered in their order; other clients' reads do not wait."""
    pid = instance.worker_pid()
    with wire(instance.tcp) as one, wire(instance.tcp) as other:
        assert one.ask(["SET", b"{b}order", b"before"]) == ["OK"]
        suspend(pid)
        try:
            written = one.send(["SET", b"{b}order", b"after"])
            read = one.send(["GET", b"{b}order"], flags=frames.READ_ONLY)
            assert other.ask(["GET", b"{b}order"], flags=frames.READ_ONLY) == [b"before"]
            assert not one.socket.poll(100)
        finally:
            os.kill(pid, signal.SIGCONT)
        assert [(header.request_id, results) for header, results in (one.receive(), one.receive())] == [(written, ["OK"]), (read, [b"after"])]


def test_a_killed_worker_loses_nothing_that_was_acknowledged() -> None:
    """By this way, too: writers go on while their worker is killed again and again."""
    with running_instance(workers=1) as instance, shmcache.connect(instance.url) as local:
        acknowledged: dict[int, int] = {}
        errors: list[ShmcacheError] = []
        stop = threading.Event()

        def write(writer: int) -> None:
            with shmcache.connect(instance.tcp, timeout=10) as remote:
                number = 0
                while not stop.is_set():
                    number += 1
                    try:
                        remote.set(f"writer {writer}", number)
                        acknowledged[writer] = number
                        if int(remote.get(f"writer {writer}")) < number:
                            raise ShmcacheError("the own write is not seen")
                    except ShmcacheError as error:
                        errors.append(error)

        writers = [threading.Thread(target=write, args=(writer,)) for writer in range(3)]
        for thread in writers:
            thread.start()
        for _ in range(4):
            pid = instance.worker_pid()
            time.sleep(0.2)
            os.kill(pid, signal.SIGKILL)
            wait_until(lambda pid=pid: instance.worker_pid() not in (0, pid))
        time.sleep(0.2)
        stop.set()
        for thread in writers:
            thread.join()
        assert not errors
        assert {writer: int(local.get(f"writer {writer}")) for writer in range(3)} == acknowledged


def test_requests_that_are_larger_than_a_line(instance: RunningInstance) -> None:
    """They go through it in pieces, and small ones of others between them."""
    value = os.urandom(5_000_000)
    with shmcache.connect(instance.tcp) as remote, shmcache.connect(instance.tcp) as other:
        remote.set("large", value)
        other.set("small", b"1")
        assert remote.get("large") == value
        assert remote.getset("large", b"") == value


def test_a_router_that_was_killed(instance: RunningInstance) -> None:
    """Its clients go on with the next one by themselves."""
    with shmcache.connect(instance.tcp) as remote:
        remote.set("k", b"1")
        pid = instance.router_pid()
        os.kill(pid, signal.SIGKILL)
        wait_until(lambda: instance.router_pid() not in (0, pid))
        assert remote.incr("k") == 2
        assert remote.get("k") == b"2"
