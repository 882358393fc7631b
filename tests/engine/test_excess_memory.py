"""A shard that holds more than its limit evicts the excess in the background, not in one write."""

import pytest

from tests.engine.regions import settle
from tests.engine.writers import Writers

MB = 1 << 20


def promote(writer):
    writer.owner.configure(replica=False)


def promote_and_restart(writer):
    promote(writer)
    writer.reattach()


def promote_and_allow_eviction(writer):
    writer.owner.configure(policy="noeviction")
    promote(writer)
    settle(writer.owner)
    writer.owner.configure(policy="allkeys-lru")


@pytest.mark.slow_after_first
@pytest.mark.parametrize("value_bytes", [200, 3000, 100_000])
@pytest.mark.parametrize("change", [promote, promote_and_restart, promote_and_allow_eviction])
def test_the_first_write_evicts_little(writers: Writers, change, value_bytes):
    primary, replica = writers(log_bytes=16 << 20), writers(policy="allkeys-lru")
    replica.owner.configure(memory_bytes=2 * MB, replica=True)
    for number in range(20_000):
        primary.command("SET", b"k%d" % number, b"v" * 400)
    replica.owner.apply(primary.news())
    settle(replica.owner)
    change(replica)
    replica.command("SET", "first", b"v" * value_bytes)
    assert replica.command("DBSIZE") > 19_000
    settle(replica.owner)
    assert replica.owner.stats()["used_bytes"] <= 2 * MB
