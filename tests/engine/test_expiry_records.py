"""A write that replaces an expired key logs the expiry first. Notifications come from that record."""

import contextlib
import time

import msgpack
import pytest

from shmcache import _engine
from tests.engine.damage import Regions
from tests.engine.regions import settle
from tests.support.write_commands import CREATING, setup

OLD_VALUES = {
    "string": [["SET", "new", "v"]],
    "large string": [["SET", "new", bytes(40_000)]],
    "large set": [["SADD", "new", *range(600)]],
}


@pytest.mark.slow_after_first
@pytest.mark.parametrize("old", OLD_VALUES)
@pytest.mark.parametrize("elements", [5, 200])
@pytest.mark.parametrize("flags", [0, _engine.FLAG_TRANSACTION], ids=["alone", "transaction"])
def test_every_write_logs_the_expiry_of_the_key_that_it_replaces(old, elements, flags):
    with contextlib.closing(Regions.anonymous()) as regions:
        owner = regions.create(4 << 20)
        tailer = _engine.LogTailer(regions.log, "test")
        for step in setup(elements):
            owner.command(*step)
        restores = [["RESTORE", "new", 0, owner.command("DUMP", key), "REPLACE"] for key in ("string", "set")]
        wrong = []
        for command in CREATING + restores:
            steps = [["FLUSHALL"], *setup(elements), *OLD_VALUES[old], ["PEXPIRE", "new", 1]]
            owner.execute(msgpack.packb(steps))
            time.sleep(0.002)
            while tailer.poll():
                pass
            owner.execute(msgpack.packb([command]), flags)
            kinds = [record.kind for record in _engine.decode_records(tailer.poll()) if record.key == b"new"]
            if kinds[:1] != ["expired"] or kinds.count("expired") != 1 or not owner.command("EXISTS", "new"):
                wrong.append((command[:4], kinds))
        assert wrong == []
        owner.verify()


def test_a_hash_goes_when_a_read_has_expired_its_last_field(writers):
    writer = writers()
    writer.command("HSETEX", "hash", "PX", 1, "FIELDS", 1, "field", "v")
    time.sleep(0.01)
    assert writer.command("HTTL", "hash", "FIELDS", 1, "field") == [-2]
    settle(writer.owner)
    assert writer.command("EXISTS", "hash") == 0


def test_an_expired_field_and_an_aborted_deletion_of_the_other_leave_the_hash(writers):
    writer = writers()
    writer.command("HSET", "hash", "expiring", "v", "kept", "v")
    writer.command("HPEXPIRE", "hash", 50, "FIELDS", 1, "expiring")
    writer.owner.prepare(msgpack.packb([["HDEL", "hash", "kept"]]), 7, 0)
    time.sleep(0.3)
    settle(writer.owner)
    writer.owner.abandon_prepared()
    settle(writer.owner)
    assert writer.command("HKEYS", "hash") == [b"kept"]
