"""Writes the first corpus of each fuzz target from the fixtures: `python -m tests.fuzz.seeds [DIRECTORY]`."""

import base64
import hashlib
import json
import random
import struct
import sys
from collections.abc import Iterator
from pathlib import Path

import msgpack

from shmcache import Client
from shmcache._engine import DumpFile
from shmcache.persistence.blocks import BlockReader, FileKind
from tests.resp.test_script_libraries import json_case, pattern_case, struct_case, value
from tests.support.payloads import OLDER, sealed
from tests.support.write_commands import WRITES, setup

FIXTURES = Path(__file__).resolve().parents[1] / "fixtures"
SEED_BYTES_MAX = 4096
RANDOM_CASES = 100

Seeds = Iterator[tuple[str, bytes]]
"""Each seed with its target's name. Some targets take their options from the first byte."""


def requests() -> Seeds:
    for command in [*setup(3), *WRITES]:
        words = [str(word).encode() for word in command]
        bulks = b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words)
        yield "resp", b"\2*%d\r\n%s" % (len(words), bulks)
        yield "resp", b"\2" + b" ".join(words) + b" \"\\x41\\n\" 'a'\r\n"
        yield "batch", b"\0" + msgpack.packb([command])
    yield (
        "batch",
        b"\0" + msgpack.packb([["MULTI", 1], ["EVAL", b"", 0, 1.5, {"as": b"", "db": 1, "tell": True}]]),
    )


def redis_files() -> Seeds:
    for path in sorted((FIXTURES / "redis").rglob("*")):
        data = path.read_bytes() if path.is_file() else b""
        if not data.startswith((b"REDIS", b"VALKEY")):
            continue
        yield "rdb_file", b"\7" + data
        file = DumpFile()
        file.feed(data)
        file.feed(b"")
        while found := file.next():
            kind, _, _, payload, _ = found
            if payload and kind != "library":
                yield "restore", b"R" + payload[:-8]


def payloads() -> Seeds:
    for version, data, _ in OLDER.values():
        yield "restore", b"R" + (sealed(data, version) if version else data)[:-8]
    for elements in (3, 200):
        with Client(f"memory://seeds-{elements}") as client:
            for command in setup(elements):
                client.execute_command(*command)
            for key in ("list", "set", "hash", "zset", "stream"):
                yield "restore", b"R" + client.dump(key)[:-8]
    for payload in json.loads((FIXTURES / "transfer/dumps-v1.json").read_text())["keys"].values():
        yield "restore", b"F" + base64.b64decode(payload)[:-4]


def compact_values(records: bytes) -> Iterator[bytes]:
    while records:
        length, key_bytes, value_bytes = struct.unpack_from("<I28xII", records)
        stored = records[48 + (key_bytes + 7) // 8 * 8 :][:value_bytes]
        if stored.startswith(b"\1\0\0\0"):
            yield stored
        records = records[length:]


def data_files() -> Seeds:
    for ending, kind in (("aof", FileKind.LOG), ("snap", FileKind.SNAPSHOT)):
        for path in sorted(FIXTURES.rglob(f"*.{ending}")):
            if path.is_relative_to(FIXTURES / "redis"):
                continue
            with path.open("rb") as file:
                reader = BlockReader(file, path.name, kind)
                yield "segment", b"\xff" + path.read_bytes()[reader.at :]
                for records in map(reader.records, reader):
                    yield from ((target, records) for target in ("records", "replay"))
                    yield from (("compact", stored) for stored in compact_values(records))


def scripts() -> Seeds:
    rng = random.Random(1)
    for _ in range(RANDOM_CASES):
        yield "cjson", str(json_case(rng)[1]).encode()
        yield "cmsgpack", msgpack.packb(value(rng))
        yield "struct", f"{struct_case(rng)[1]}\n".encode() + rng.randbytes(40)
        _, text, pattern, start = pattern_case(rng)
        yield "patterns", f"{pattern}\n<%0%1%%>\n{start}\n{text}".encode()


def main(directory: Path) -> None:
    for target, seed in (*requests(), *redis_files(), *payloads(), *data_files(), *scripts()):
        (directory / target).mkdir(parents=True, exist_ok=True)
        (directory / target / hashlib.sha1(seed).hexdigest()).write_bytes(seed[:SEED_BYTES_MAX])


if __name__ == "__main__":
    main(Path(sys.argv[1]) if sys.argv[1:] else Path(__file__).with_name("corpus"))
