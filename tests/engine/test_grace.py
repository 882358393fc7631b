"""No reader meets a hole. The tmpfs is kept full, so that one that does ends by SIGBUS."""

import contextlib
import ctypes
import errno
import fcntl
import mmap
import os
import platform
import random
import signal
import struct
import time
import traceback
from collections.abc import Callable, Iterator
from functools import partial

import pytest

from shmcache import _engine
from tests.engine.damage import in_child
from tests.engine.regions import execute, settle
from tests.engine.releasing import LARGE, MIB, WAIT_S_MAX, Shard, releasing_shard
from tests.support.seeds import run_seed
from tests.support.tiers import scaled

COMMON_PLACE, CLIENTS_AT, MARKS_AT = 192, 4096, 4096 + 1024 * 64
HEADERS_BYTES = MARKS_AT + 4 * 4096
"""What `taken_bytes` leaves out: the client table, the other headers, and the page table."""
MEMBARRIER = {"x86_64": 324, "aarch64": 283}

pytestmark = pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")


@pytest.fixture
def shard() -> Iterator[Shard]:
    with releasing_shard() as made:
        yield made


class Child:
    """A fork that calls `prepare`, and then what that returns, over and over."""

    def __init__(self, prepare: Callable[[], Callable[[], object]]) -> None:
        self._flags = mmap.mmap(-1, 2)
        self._code: int | None = None
        self.pid = os.fork()
        if self.pid == 0:
            try:
                step = prepare()
                while not self._flags[1]:
                    with contextlib.suppress(_engine.Busy):
                        step()
                    self._flags[0] = 1
                os._exit(0)
            except BaseException:
                traceback.print_exc()
                os._exit(1)
        deadline = time.monotonic() + WAIT_S_MAX
        while not self._flags[0] and time.monotonic() < deadline:
            time.sleep(0.001)

    def stop_when(self, is_there: Callable[[], bool]) -> None:
        deadline = time.monotonic() + WAIT_S_MAX
        while True:
            os.kill(self.pid, signal.SIGSTOP)
            assert os.WIFSTOPPED(os.waitpid(self.pid, os.WUNTRACED)[1])
            if is_there():
                return
            assert time.monotonic() < deadline
            os.kill(self.pid, signal.SIGCONT)
            time.sleep(0.001)

    def end(self, how: signal.Signals) -> int:
        """Its exit code."""
        if self._code is None:
            self._flags[1] = 1
            os.kill(self.pid, how)
            self._code = os.waitstatus_to_exitcode(os.waitpid(self.pid, 0)[1])
        return self._code


@contextlib.contextmanager
def child(prepare: Callable[[], Callable[[], object]]) -> Iterator[Child]:
    made = Child(prepare)
    try:
        yield made
    finally:
        made.end(signal.SIGKILL)


def busy_counters(shard: Shard) -> set[str]:
    hints = os.pread(shard.regions.hints, MARKS_AT, 0)
    places = list(struct.iter_unpack("<40xIH18x", hints[COMMON_PLACE:][:64] + hints[CLIENTS_AT:]))
    busy = {"serial": any(serial & 1 for serial, _ in places), "shared": any(n for _, n in places)}
    return {name for name in busy if busy[name]}


def refuse_membarrier() -> None:
    """For the rest of this process's life, as a container's seccomp filter may."""
    load_number, skip_unless, answer, allow, fail = 0x20, 0x15, 0x06, 0x7FFF_0000, 0x5_0000 | errno.EPERM
    steps = [
        (load_number, 0, 0, 0),
        (skip_unless, 0, 1, MEMBARRIER[platform.machine()]),
        (answer, 0, 0, fail),
        (answer, 0, 0, allow),
    ]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
    no_new_privileges, set_seccomp, prctl = 38, 22, ctypes.CDLL(None).prctl
    assert prctl(no_new_privileges, 1, 0, 0, 0) == 0
    assert prctl(set_seccomp, 2, struct.pack("HP", len(steps), ctypes.addressof(code)), 0, 0) == 0


def take_all_places(shard: Shard) -> None:
    lock = struct.pack("hhqqi4x", fcntl.F_RDLCK, os.SEEK_SET, CLIENTS_AT, MARKS_AT - CLIENTS_AT, 0)
    fcntl.fcntl(os.open(shard.paths[1], os.O_RDWR), fcntl.F_OFD_SETLK, lock)


@pytest.mark.parametrize(
    ("kind", "counter", "end"),
    [
        ("client", "serial", signal.SIGCONT),
        ("fork", "serial", signal.SIGKILL),
        ("walk", "shared", signal.SIGCONT),
        ("seccomp", "shared", signal.SIGKILL),
        ("full table", "shared", signal.SIGKILL),
    ],
)
def test_a_reader_that_is_stopped_in_a_lookup_holds_the_memory(
    shard: Shard, kind: str, counter: str, end: signal.Signals
):
    """Until it continues or is killed. Idle readers, such as the parent's, hold nothing."""
    parents = shard.regions.reader()

    def prepare() -> Callable[[], object]:
        if kind == "seccomp":
            refuse_membarrier()
        if kind == "full table":
            take_all_places(shard)
        reader = parents if kind == "fork" else shard.regions.reader()
        return lambda: reader.slot_digests(0, 0) if kind == "walk" else reader.get(b"large-11")

    with child(prepare) as reader:
        reader.stop_when(lambda: busy_counters(shard) == {counter})
        assert parents.get(b"large-1") == LARGE[b"large-1"]
        shard.flush_and_shrink()
        shard.disk.fill()
        held = shard.released_bytes, shard.blocker
        assert reader.end(end) == (0 if end == signal.SIGCONT else -end)
    assert held == (0, ("lookup", 0 if kind == "full table" else reader.pid))
    shard.await_release()
    assert shard.blocker is None
    if kind == "full table":
        observer = _engine.Sampler(shard.regions.data, shard.regions.hints)
        assert not busy_counters(shard) and observer.info()["client_hits"] > 1


def test_an_owner_without_membarrier_gives_nothing_back(shard: Shard):
    def probe() -> tuple[int, object]:
        refuse_membarrier()
        shard.flush_and_shrink()
        return shard.released_bytes, shard.blocker

    assert in_child(probe) == (0, ("no barrier", 0))


def test_an_observer_of_this_release_holds_nothing(shard: Shard):
    settle(shard.owner)
    observer = _engine.Sampler(shard.regions.data, shard.regions.hints)
    observer.draws()
    shard.flush_and_shrink()
    assert observer.draws() is not None
    assert shard.released_bytes > 0


def value_of(key: bytes, size: int) -> bytes:
    return (key + b".") * (size // (len(key) + 1) + 1)


@pytest.mark.slow
def test_readers_are_right_while_memory_comes_and_goes(shard: Shard):
    """Keys that stay are always found, also in merged buckets, and no reader leaves a page in a hole."""
    execute(shard.owner, [["FLUSHALL"]])
    staying = {key: value_of(key, 100) for key in (b"stays-%d" % number for number in range(200))}
    passing = [b"key-%d" % number for number in range(16_000)]
    flushes = mmap.mmap(-1, 1)
    """Odd from a flush until the staying keys are back."""
    shard.write(staying)
    reader = shard.regions.reader()

    def look(chance: random.Random) -> None:
        keys, before = [*chance.sample(passing, 20), *chance.sample(list(staying), 5)], flushes[0]
        values = reader.mget(keys) if chance.random() < 0.5 else [reader.get(key) for key in keys]
        for key, value in zip(keys, values, strict=True):
            assert value is None or value == value_of(key, len(value) - 1)
        assert None not in values[20:] or before % 2 or flushes[0] != before

    def walk() -> None:
        _engine.ShardStream(reader, 0).read(MIB)
        reader.scan(0, 0, None, 1000, None)

    rng = random.Random(1)
    with (
        child(lambda: partial(look, random.Random(run_seed()))) as first,
        child(lambda: partial(look, random.Random(run_seed() + 1))) as second,
        child(lambda: walk) as third,
    ):
        for turn in range(scaled(4, 8)):
            shard.disk.free()
            sizes = rng.choices((20, 300, 3000, 100_000), (500, 500, 30, 1), k=len(passing))
            shard.write({key: value_of(key, size) for key, size in zip(passing, sizes, strict=True)})
            if turn % 2:
                flushes[0] += 1
                execute(shard.owner, [["FLUSHALL"]])
                shard.write(staying)
                flushes[0] += 1
            else:
                execute(shard.owner, [["DEL", key] for key in passing])
            shard.owner.configure(memory_bytes=4 * MIB)
            shard.tick_until(lambda: shard.owner.stats()["taken_bytes"] < 5 * MIB)
            shard.disk.fill()
            blocks = sum(os.fstat(fd).st_blocks for fd in (shard.regions.data, shard.regions.hints))
            assert blocks * 512 <= shard.owner.stats()["taken_bytes"] + HEADERS_BYTES
        assert [each.end(signal.SIGCONT) for each in (first, second, third)] == [0, 0, 0]
