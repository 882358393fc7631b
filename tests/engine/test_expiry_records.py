"""A write that replaces an expired key logs the expiry first. Notifications come from that record."""

import contextlib
import time

import msgpack
import pytest

from shmcache import _engine
from tests.engine.damage import Regions
from tests.support.write_commands import CREATING, setup

OLD_VALUES = {
    "string": [["SET", "new", "v"]],
    "large string": [["SET", "new", bytes(40_000)]],
    "large set": [["SADD", "new", *range(200)]],
}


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
