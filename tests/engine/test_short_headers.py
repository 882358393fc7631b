"""Short entry headers: a shard that has them holds the same data as one of layout 1, in fewer bytes."""

import itertools
import os
import time
from collections.abc import Iterator

import pytest

from shmcache import _engine
from tests.engine.regions import Regions, regions
from tests.engine.writers import Writers
from tests.support.region_fixture import FAR_MS

KEY_BYTES = (0, 1, 4, 7, 8, 9, 120, 127, 128)
VALUE_BYTES = (*range(18), *range(359, 378), *range(479, 506))


@pytest.fixture
def made() -> Iterator[Regions]:
    with regions() as one:
        yield one


VERSIONS = [1, _engine.TREE_LAYOUT_VERSION, _engine.LOG_VERSION]


def versions(one: Regions) -> list[int]:
    return [
        int.from_bytes(os.pread(descriptor, 8, 8), "little") for descriptor in (one.data, one.hints, one.log)
    ]


def test_every_size_near_a_boundary(writers: Writers, made: Regions):
    """The log of a shard with short headers gives one of layout 1 the same stamps, deadlines and values."""
    writer, long = writers(), made.create(short_headers=False)
    reader, long_reader = writer.regions.reader(), made.reader()
    for key_bytes, value_bytes, ttl in itertools.product(KEY_BYTES, VALUE_BYTES, ((), ("PXAT", FAR_MS))):
        key, value = b"\xfe" * key_bytes, os.urandom(value_bytes)
        writer.command("SET", key, value, *ttl)
        long.apply(writer.news())
        assert reader.get(key) == writer.command("GET", key) == value
        assert reader.get_stamped(key) == long_reader.get_stamped(key)
        assert reader.command("PEXPIRETIME", key) == (FAR_MS if ttl else -1)
        size = 8 + 8 * bool(ttl) + -(-(key_bytes + value_bytes) // 8) * 8
        usage, long_usage = (owner.command("MEMORY", "USAGE", key) for owner in (writer.owner, long))
        assert usage == (size + 8 if size <= 512 and key_bytes <= 127 else long_usage)
        assert usage < long_usage or size > 512 or key_bytes > 127
    writer.owner.verify()
    assert writer.owner.digest() == long.digest()
    now_ms = time.time_ns() // 1_000_000
    assert reader.slot_digests(0, now_ms) == long_reader.slot_digests(0, now_ms)


def test_a_shard_changes_its_layout_once(made: Regions):
    """The hints have their version also after they were overwritten. Short headers stay on."""
    owner = made.create(short_headers=False)
    owner.command("SET", "long", "value")
    del owner
    owner = made.attach()
    owner.command("SET", "short", "value")
    assert versions(made) == VERSIONS
    digest = owner.digest()
    del owner
    os.pwrite(made.hints, bytes(16), 0)
    owner = made.attach()
    assert (versions(made), owner.digest()) == (VERSIONS, digest)
    assert owner.command("MEMORY", "USAGE", "long") - owner.command("MEMORY", "USAGE", "short") == 8
    assert made.reader().mget(["long", "short"]) == [b"value"] * 2
