"""A shard on a small tmpfs of its own, made to give its memory back at once."""

import contextlib
import os
import time
from collections.abc import Callable, Iterator

from shmcache import _engine
from tests.engine.regions import Regions, execute, settle
from tests.support.small_disk import SmallDisk, small_disk

MIB = 1 << 20
MEMORY_BYTES = 32 * MIB
LARGE = {b"large-%d" % number: bytes([number]) * MIB for number in range(12)}
WAIT_S_MAX = 60


class Shard:
    def __init__(self, disk: SmallDisk) -> None:
        self.disk = disk
        self.paths = [str(disk.folder / part) for part in ("data", "hints", "log")]
        self.regions = Regions(*(os.open(path, os.O_RDWR | os.O_CREAT) for path in self.paths))
        self.owner = self.regions.create(MEMORY_BYTES, log_bytes=4 * MIB, policy="allkeys-lru")

    @property
    def released_bytes(self) -> int:
        return self.owner.stats()["released_bytes"]

    @property
    def blocker(self) -> tuple[str, int] | None:
        found = _engine.release_blocker(self.regions.hints)
        return found and found[:2]

    def write(self, values: dict[bytes, bytes]) -> None:
        self.owner.configure(memory_bytes=MEMORY_BYTES)
        assert set(execute(self.owner, [["SET", *pair] for pair in values.items()])) == {"OK"}

    def flush_and_shrink(self) -> None:
        """Returns when the memory has gone back, or something blocks that."""
        execute(self.owner, [["FLUSHALL"]])
        self.owner.configure(memory_bytes=MIB)
        before = self.released_bytes
        self.tick_until(lambda: self.released_bytes > before or self.blocker)

    def await_release(self) -> None:
        self.tick_until(lambda: self.released_bytes > 0)

    def tick_until(self, is_done: Callable[[], object]) -> None:
        deadline = time.monotonic() + WAIT_S_MAX
        settle(self.owner)
        while not is_done():
            assert time.monotonic() < deadline, self.blocker
            time.sleep(0.002)
            settle(self.owner)


@contextlib.contextmanager
def releasing_shard() -> Iterator[Shard]:
    """With the values of LARGE."""
    with small_disk(64 * MIB) as disk:
        shard = Shard(disk)
        try:
            shard.write(LARGE)
            yield shard
        finally:
            shard.regions.close()
