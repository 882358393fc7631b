"""How often a relay publishes: for those who apply it at once, for those who copy, for nobody."""

from math import inf
from types import SimpleNamespace
from typing import Any

import pytest

from shmcache.limits import PUBLISH_PAUSE_MS, UNAWAITED_PAUSE_MS
from shmcache.replication.frames import decode
from shmcache.replication.shipping import Publisher


class OneLog:
    """A log of one shard in which every look finds another record."""

    shards = 1
    reader = SimpleNamespace(shard_info=lambda _: {"last_stamp": 0})

    def __init__(self) -> None:
        self.position = 0

    def tailer(self, shard: int, name: str, position: int | None) -> Any:
        return SimpleNamespace(position=0, lag_bytes=8, close=lambda: None, prepare_wait=lambda: True, ring_bytes=1 << 20, pace=lambda _: None)

    def frame(self, tailer: Any, shard: int, most: int, until: int) -> Any:
        self.position += 8
        ends = {"from_position": self.position - 8, "to_position": self.position}
        return SimpleNamespace(**ends, first_seq=1, last_seq=1, last_stamp=1, needs=[], is_torn=False, records=b"12345678")


@pytest.fixture
def published() -> list[int]:
    """Positions that were published."""
    return []


@pytest.fixture
def publisher(published: list[int]) -> Publisher:
    def publish(effect: Any) -> None:
        if (frame := decode(effect.message)).records:
            published.append(frame.to_position)

    return Publisher(OneLog(), SimpleNamespace(emit=publish, unix_ms=1), compress=False)  # type: ignore[arg-type]


def test_nobody_follows(publisher: Publisher, published: list[int]) -> None:
    """Nothing is published."""
    publisher.step(1, 1, 100.0)
    assert (published, publisher.due_at) == ([], inf)
    publisher.ring()
    publisher.step(1, 1, 100.0)
    assert (published, publisher.due_at) == ([], inf)


def test_who_follows_gets_every_write_at_once(publisher: Publisher, published: list[int]) -> None:
    """Turns that follow each other immediately publish each."""
    publisher.attend(True)
    for turn in range(3):
        publisher.step(1, 1, 100.0 + turn / 1e6)
    assert published == [8, 16, 24]


def test_while_all_copy_frames_are_gathered(publisher: Publisher, published: list[int]) -> None:
    """One frame in each pause, and the relay may sleep until the next is due; when the copy is complete that ends with the pause under way."""
    publisher.attend(True, awaited=False)
    for turn in range(3):
        publisher.step(1, 1, 100.0 + turn / 1e6)
    assert published == [8]
    publisher.ring()
    assert PUBLISH_PAUSE_MS < (publisher.due_at - 100.0) * 1000 <= UNAWAITED_PAUSE_MS
    publisher.attend(True)
    after = 100.0 + UNAWAITED_PAUSE_MS / 1000
    publisher.step(1, 1, after)
    publisher.step(1, 1, after + 1e-6)
    assert published == [8, 16, 24]


@pytest.mark.parametrize(("waited_at", "rounds"), [(-inf, 1), (99.5, 2)])
def test_frames_of_many_shards_are_gathered_unless_a_client_waits(waited_at, rounds):
    logs = OneLog()
    logs.shards = 16
    publisher = Publisher(logs, SimpleNamespace(emit=id, unix_ms=1), compress=False)
    publisher.attend(True)
    publisher.waited_at = waited_at
    for now in (100.0, 100.004):
        publisher.step(1, 1, now)
    assert publisher.frames == 16 * rounds and publisher.due_at <= 100.005
