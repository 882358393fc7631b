"""RESTORE of what nobody's DUMP gave, though its checksum is right: refused at once, or a value like any other."""

import random
import struct
import time

import pytest

from shmcache import _engine
from tests.engine.regions import regions
from tests.support.payloads import OLDER, listpack, sealed, text

FILL = """SET string 1234|SET text aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa|RPUSH list a 1 b|SADD set a b c|ZADD zset 1 a 2.5 b|HSET hash a 1 b 2|HSET fields a 1 b 2
    |HPEXPIREAT fields 4102444800000 FIELDS 1 a|PFADD sketch a b|XADD stream 5-0 f v|XADD stream 6-0 f w|XADD stream 7-0 g w|XDEL stream 6-0|XGROUP CREATE stream g 0
    |XREADGROUP GROUP g c COUNT 1 STREAMS stream >"""
ODD = bytes((0, 1, 0x7F, 0x80, 0x81, 0xC0, 0xC3, 0xE0, 0xF0, 0xF4, 0xFE, 0xFF))
"""Where lengths and encodings begin or end."""
HUGE = [b"\x81" + struct.pack(">Q", length) for length in (100_000, 1 << 31, 1 << 40, 1 << 62, (1 << 64) - 1)]
REFUSALS = ("Bad data format", "payload version or checksum", "maxmemory")


def changed(chooser: random.Random, data: bytes) -> bytes:
    """Cut, overwritten, with something put in or repeated, or with another length."""
    for _ in range(chooser.choice((1, 1, 2, 4))):
        at, end = sorted(chooser.choices(range(len(data) + 1), k=2))
        inside = bytes(chooser.choices(ODD, k=chooser.randrange(1, 9)))
        data = chooser.choice(
            (
                data[:at],
                data[:at] + data[end:],
                data[:at] + inside + data[at:],
                data[:at] + inside + data[at + len(inside) :],
                data[:end] + data[at:],
                data[:at] + chooser.choice(HUGE) + data[at + 1 :],
            )
        )
    return data


@pytest.mark.parametrize("seed", range(3))
def test_changed_payloads(seed: int):
    chooser = random.Random(seed)
    with regions() as made:
        owner = made.create()
        for line in FILL.split("|"):
            owner.command(*line.split())
        samples = [(data if version else data[:-10], version or 9) for version, data, _ in OLDER.values()]
        for key in owner.command("KEYS", "*"):
            payload = owner.command("DUMP", key)
            samples.append((payload[:-10], int.from_bytes(payload[-10:-8], "little")))
            owner.command("DEL", key)
        taken = 0
        for _ in range(3_000):
            data, version = chooser.choice(samples)
            payload = sealed(changed(chooser, data), version)
            owner.command("SET", "k", "old")
            try:
                owner.command("RESTORE", "k", 0, payload, "REPLACE")
            except _engine.CommandError as error:
                assert any(words in error.message for words in REFUSALS), payload
                assert owner.command("GET", "k") == b"old"
                continue
            taken += 1
            if (again := owner.command("DUMP", "k")) is not None:
                owner.command("RESTORE", "copy", 0, again, "REPLACE")
                assert owner.command("TYPE", "copy") == owner.command("TYPE", "k"), payload
        assert taken > 30
        owner.verify()


@pytest.mark.slow_after_first
@pytest.mark.parametrize("memory_bytes", [16 << 20, 8 << 30])
def test_short_payloads_of_huge_values(memory_bytes: int):
    """Names that stand there once and belong to many things take neither memory nor time, however much there is."""
    name, count = b"n" * 200_000, 20_000
    shared = listpack(count, 0, 1, name, 0)[6:-1] + b"\x02\x01\x00\x01\x00\x01\x01\x01\x04\x01" * count + b"\xff"
    entries = text(bytes(15) + b"\x01") + text(struct.pack("<IH", len(shared) + 6, 0xFFFF) + shared)
    ids = [struct.pack(">QQ", n, 0) for n in range(count)]
    length = b"\x80" + struct.pack(">I", count)
    pending = length + b"".join(entry + bytes(9) for entry in ids)
    group = text(b"g") + bytes(2) + pending + b"\x01" + text(name) + bytes(8) + length + b"".join(ids)
    with regions() as made:
        owner = made.create(memory_bytes)
        for data in (b"\x0f\x01" + entries + bytes(4), b"\x0f\x00" + bytes(3) + b"\x01" + group):
            payload, began = sealed(data), time.thread_time()
            with pytest.raises(_engine.CommandError, match="maxmemory"):
                owner.command("RESTORE", "k", 0, payload)
            assert time.thread_time() - began < 2
        owner.verify()
