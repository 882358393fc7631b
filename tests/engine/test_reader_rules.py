"""A reader of shared memory decides by itself what it may return: the owner takes no part in a read."""

import contextlib
import itertools
import multiprocessing
import signal
import time

import pytest

from shmcache import _engine
from tests.engine.regions import regions
from tests.support.instance import wait_until

VALUES = [letter * 1000 for letter in (b"a", b"b", b"c")]
"""Short enough to be overwritten in place."""
READS, CHANGES = 200_000, 100
FORK = multiprocessing.get_context("fork")


def test_an_expired_key_is_missing_before_the_owner_deletes_it():
    with regions() as made:
        owner = made.create()
        owner.command("SET", "key", "value", "PX", 1)
        time.sleep(0.01)
        assert made.reader().get("key") is None
        assert owner.stats()["keys"] == 1


def overwrite(made):
    owner = made.attach()
    for value in itertools.cycle(VALUES):
        owner.command("SET", "key", value)


def test_a_value_is_whole_while_the_owner_overwrites_it():
    with regions() as made:
        made.create().close()
        writer = FORK.Process(target=overwrite, args=[made])
        writer.start()
        try:
            reader, reads, changes, last = made.reader(), 0, 0, None
            wait_until(lambda: reader.command("DBSIZE"), 30, "the first write")
            while reads < READS or (changes < CHANGES and writer.is_alive()):
                reads += 1
                with contextlib.suppress(_engine.Busy):
                    number = VALUES.index(reader.get("key"))
                    changes, last = changes + (number != last), number
            assert changes >= CHANGES
        finally:
            writer.kill()
            writer.join()


def die_in_an_mset(made, keys):
    owner = made.attach()
    _engine.arm_fail_point("GroupHalfApplied", 0)
    owner.command("MSET", *(word for key in keys for word in (key, "new")))


def test_half_of_an_mset_is_hidden_until_the_next_owner_completes_it():
    keys = [f"key{number}" for number in range(4)]
    with regions() as made:
        made.create().close()
        writer = FORK.Process(target=die_in_an_mset, args=[made, keys])
        writer.start()
        writer.join()
        assert writer.exitcode == -signal.SIGKILL
        reader = made.reader()
        for key in keys:
            with pytest.raises(_engine.Busy):
                reader.get(key)
        made.attach().close()
        assert reader.mget(keys) == [b"new"] * len(keys)
