"""Regions that older releases left in /dev/shm open whole, and take all that new ones take."""

import json
import os
import random
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import tests.engine.model_commands  # noqa: F401  (registers the handlers)
from shmcache import _engine
from tests.engine.model import Model
from tests.engine.regions import execute, settle
from tests.support.region_fixture import (
    CHAINED_KEYS,
    ELEMENTS,
    FAR_MS,
    LARGE,
    SMALL_KEYS,
    TOMBSTONES,
    contents_of,
    load,
)

FIXTURES = Path(__file__).parent.parent / "fixtures/regions"
EARLY_RELEASES = ("fa4f0f5", "2663ed6")
"""Their regions have layout 1."""


@pytest.mark.parametrize("layout", [1, 2, 3])
def test_a_region_of_each_layout_opens_and_works_on(layout: int):
    """A killed owner left it (layout 1: of fa4f0f5). Logged values are there; large ones can be renamed."""
    regions = load(FIXTURES / f"layout-{layout}.zlib")
    owner = regions.attach()
    assert owner.recovery["redone_records"] == 1
    owner.verify()
    assert owner.command("GET", "redone") == LARGE[:200_000]
    assert [owner.command("GET", f"key:{number}") for number in range(SMALL_KEYS)] == [
        f"value {number}".encode() for number in range(SMALL_KEYS)
    ]
    assert owner.command("PEXPIRETIME", "timed") == FAR_MS
    assert owner.command("HGET", "hash", "field") == b"value"
    assert [owner.command(*words) for words in (("SCARD", "set"), ("LLEN", "list"), ("ZCARD", "zset"))] == [
        200
    ] * 3
    assert owner.command("MEMORY", "USAGE", "key:0") == {1: 40, 2: 32, 3: 32}[layout]
    # The stamps of small strings lie shortly before that of the last write.
    assert 0 < owner.command("GETSTAMP", "redone")[1] - owner.command("GETSTAMP", "key:0")[1] < 60_000 << 16
    for number in range(0, SMALL_KEYS, 2):
        owner.command("APPEND", f"key:{number}", "!")
    assert regions.reader().mget([f"key:{number}" for number in range(SMALL_KEYS)]) == [
        f"value {number}{'' if number % 2 else '!'}".encode() for number in range(SMALL_KEYS)
    ]
    # Nothing lies in front of these values; there is room for one more copy, not for two.
    for step in range(2):
        assert owner.command("PEXPIREAT", "plain", FAR_MS + step) == 1
        assert owner.command("PERSIST", "large and timed") == 1 - step
        owner.verify()
    owner.command("RENAME", "renamed", "a name that is longer than the old one")
    assert owner.command("GET", "a name that is longer than the old one") == LARGE
    assert owner.command("GET", "plain") == LARGE
    assert owner.command("GET", "large and timed") == LARGE[:300_000]
    assert owner.command("PTTL", "large and timed") == -1
    settle(owner)
    owner.verify()
    assert owner.stats()["evicted"] == 0
    owner.close()
    regions.attach().verify()
    regions.close()


def collections_of(owner: _engine.Owner) -> list[Any]:
    reads = (
        ("HGETALL", "hash"),
        ("LRANGE", "list", 0, -1),
        ("ZRANGE", "zset", 0, -1),
        ("XRANGE", "stream", "-", "+"),
    )
    sizes = ("compact", "large")
    found = [owner.command(name, f"{size} {kind}", *rest) for size in sizes for name, kind, *rest in reads]
    return [*found, *(sorted(owner.command("SMEMBERS", f"{size} set")) for size in sizes)]


@pytest.mark.parametrize("outcome", ["aborted", "committed"])
@pytest.mark.parametrize("release", EARLY_RELEASES)
def test_a_region_of_each_release_opens_with_its_digest(release: str, outcome: str):
    regions, commits = load(FIXTURES / f"{release}.zlib"), outcome == "committed"
    owner = _engine.Owner.attach(*regions.descriptors(), commits)
    assert contents_of(regions) == json.loads((FIXTURES / f"{release}.json").read_text())[outcome]
    owner.verify()
    assert owner.stats()["tombstones"] >= TOMBSTONES
    assert regions.reader().mget(["key:1", "key:2"]) == (
        [b"prepared", None] if commits else [b"value 1", b"value 2"]
    )
    for words in (("LRANGE", "large list"), ("LRANGE", "list of node 1"), ("ZRANGE", "large zset")):
        assert owner.command(*words, 0, -1) == ELEMENTS
    assert owner.command("XPENDING", "large stream", "group")[0] == 5
    owner.close()
    regions.close()


def random_writes(count: int) -> Iterator[list[list[bytes]]]:
    """Batches of the same writes at each call. The old keys are a third of the keys, so the index grows."""
    chance = random.Random(count)

    def key() -> bytes:
        return b"key:%d" % chance.randrange(3 * CHAINED_KEYS)

    def value() -> bytes:
        return chance.randbytes(chance.choice((7, 7, chance.randrange(40), chance.randrange(480, 520))))

    def deadline() -> bytes:
        return b"%d" % (FAR_MS + chance.randrange(1000))

    writes = (
        lambda: [b"SET", key(), value()],
        lambda: [b"SET", key(), value(), b"PXAT", deadline()],
        lambda: [b"MSET", key(), value(), key(), value()],
        lambda: [b"APPEND", key(), value()],
        lambda: [b"PEXPIREAT", key(), deadline()],
        lambda: [b"PERSIST", key()],
        lambda: [b"RENAME", key(), key()],
        lambda: [b"DEL", key()],
    )
    for _ in range(count // 100):
        yield [write() for write in chance.choices(writes, k=100)]


@pytest.mark.parametrize(
    "count", [4000, pytest.param(1_000_000, marks=[pytest.mark.long, pytest.mark.timeout(900)])]
)
@pytest.mark.parametrize("release", EARLY_RELEASES)
def test_a_region_of_each_release_follows_the_model_through_writes_and_a_kill(release: str, count: int):
    regions, model = load(FIXTURES / f"{release}.zlib"), Model()
    owner = regions.attach()
    owner.configure(node=0)
    collections = collections_of(owner)
    owner.close()
    if not (child := os.fork()):
        try:
            owner = regions.attach()
            for batch in random_writes(count):
                execute(owner, batch)
                owner.tick()
            owner.verify()
            _engine.arm_fail_point("BucketOdd")
            owner.command("SET", "key:0", "logged")
        finally:
            os._exit(1)
    for number in range(CHAINED_KEYS):
        model.put(b"key:%d" % number, b"value %d" % number, 0 if number % 5 else FAR_MS)
    for batch in random_writes(count):
        model.batch(batch)
    model.put(b"key:0", b"logged")
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == -signal.SIGKILL
    owner, reader = regions.attach(), regions.reader()
    owner.verify()
    found = {
        key: (reader.get(key), reader.command("PEXPIRETIME", key)) for key in owner.command("KEYS", "key:*")
    }
    assert found == {key: (entry.value, entry.deadline or -1) for key, entry in model.live().items()}
    assert collections_of(owner) == collections
    assert owner.command("MEMORY", "USAGE", "key:0") == 32
    owner.close()
    regions.close()
