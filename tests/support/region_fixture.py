"""Regions that are kept for ever: `python -m tests.support.region_fixture layout|release|long-names FILE` writes what a killed owner left.

`tests/engine/test_old_regions.py` opens them. Run it only with the engine of the release that the file stands for.
"""

import hashlib
import json
import os
import sys
import zlib
from pathlib import Path

import msgpack

from shmcache import _engine
from tests.engine.damage import Regions, committed

FAR_MS = 4_000_000_000_000
LARGE = bytes(range(251)) * 4000
"""About 1 MB: pages of its own, and a reference in the log."""
SMALL_KEYS = 300
CHAINED_KEYS = 2000
"""Enough for splits and for many overflow buckets."""
TOMBSTONES = 50
ELEMENTS = [b"element %d" % number for number in range(600)]
TOKEN = 0x1234_5678


def load(path: Path) -> Regions:
    """The regions in a file."""
    regions = Regions.anonymous()
    objects = msgpack.unpackb(zlib.decompress(path.read_bytes()))
    for descriptor, (size, ranges) in zip(regions.descriptors(), objects, strict=True):
        os.ftruncate(descriptor, size)
        for start, data in ranges:
            os.pwrite(descriptor, data, start)
    return regions


def _save(regions: Regions, path: Path) -> None:
    objects = [
        (os.fstat(descriptor).st_size, [(start, os.pread(descriptor, end - start, start)) for start, end in committed(descriptor)])
        for descriptor in regions.descriptors()
    ]
    path.write_bytes(zlib.compress(msgpack.packb(objects), 9))


def write_layout(path: Path) -> None:
    """Small and large entries, then a kill between the log and the index."""
    regions = Regions.anonymous()
    if os.fork() == 0:
        owner = regions.create(4 << 20, log_bytes=64 << 10)
        for number in range(SMALL_KEYS):
            owner.command("SET", f"key:{number}", f"value {number}")
        owner.command("SET", "timed", "value", "PXAT", FAR_MS)
        for name in ("plain", "renamed"):
            owner.command("SET", name, LARGE)
        owner.command("SET", "large and timed", LARGE[:300_000], "PXAT", FAR_MS)
        owner.command("HSET", "hash", "field", "value")
        for number in range(200):
            owner.command("SADD", "set", f"member {number}")
            owner.command("RPUSH", "list", f"element {number}")
            owner.command("ZADD", "zset", number, f"member {number}")
        _engine.arm_fail_point("LogPublished")
        owner.command("SET", "redone", LARGE[:200_000])
    os.wait()
    _save(regions, path)


def write_long_names(path: Path) -> None:
    """Log version 3."""
    regions = Regions.anonymous()
    if os.fork() == 0:
        owner = regions.create(4 << 20, log_bytes=1 << 20)
        owner.command("HSET", "hash", LARGE[:70_000], "value")
        owner.command("SADD", "set", LARGE[:70_000])
        owner.command("ZADD", "zset", 1.5, LARGE[:70_000])
        os._exit(0)
    os.wait()
    _save(regions, path)


def _write_every_kind(owner: _engine.Owner) -> None:
    for number in range(CHAINED_KEYS):
        owner.command("SET", f"key:{number}", f"value {number}", *("PXAT", FAR_MS) * (number % 5 == 0))
    owner.command("SET", "large", LARGE[:100_000])
    for size, elements in (("compact", ELEMENTS[:3]), ("large", ELEMENTS)):
        for number, element in enumerate(elements):
            owner.command("HSET", f"{size} hash", element, number)
            owner.command("RPUSH", f"{size} list", element)
            owner.command("SADD", f"{size} set", element)
            owner.command("ZADD", f"{size} zset", number, element)
            owner.command("XADD", f"{size} stream", f"1-{number + 1}", "field", element)
    owner.command("XGROUP", "CREATE", "large stream", "group", "0")
    owner.command("XREADGROUP", "GROUP", "group", "consumer", "COUNT", 5, "STREAMS", "large stream", ">")
    # Only active-active nodes leave tombstones, and their lists have no chunks.
    owner.configure(node=1)
    owner.command("RPUSH", "list of node 1", *ELEMENTS)
    for number in range(TOMBSTONES):
        owner.command("SET", f"deleted:{number}", "value")
        owner.command("DEL", f"deleted:{number}")


def contents_of(regions: Regions) -> str:
    """A digest of all keys and elements that no release's layout affects. Only a peer's elements count with their stamps."""
    stream, found, is_walked = _engine.ShardStream(regions.reader(), 0), set(), False
    while not is_walked:
        frame = stream.read(1 << 20)
        is_walked = frame.is_walked
        for record in _engine.decode_records(frame.records):
            stamp = record.stamp if record.node or record.type != "part" else 0
            if record.kind == "set":
                found.add((record.key, record.value, record.type, record.expiry_ms, stamp, record.node))
    return hashlib.sha256(msgpack.packb(sorted(found))).hexdigest()


def write_release(path: Path) -> None:
    """Every kind of entry, then a kill with a prepared transaction. A JSON file has the release's digests for both outcomes."""
    regions = Regions.anonymous()
    if os.fork() == 0:
        owner = regions.create(8 << 20, log_bytes=64 << 10, shards=2)
        _write_every_kind(owner)
        owner.prepare(msgpack.packb([["SET", "key:1", "prepared"], ["DEL", "key:2"]]), TOKEN, 1)
        os._exit(0)
    os.wait()
    _save(regions, path)
    digests = {}
    for outcome in ("aborted", "committed"):
        copy = regions.copy()
        _engine.Owner.attach(*copy.descriptors(), outcome == "committed").close()
        digests[outcome] = contents_of(copy)
    path.with_suffix(".json").write_text(json.dumps(digests) + "\n")


if __name__ == "__main__":
    {"layout": write_layout, "release": write_release, "long-names": write_long_names}[sys.argv[1]](Path(sys.argv[2]))
