"""The manual's maintenance keeps every element, also while the restarted node still walks its index."""

import re

import pytest

import shmcache
from shmcache.cli.cluster.probes import check_ready
from shmcache.protocol.wire import control
from tests.replication.pairs import digests, pair, wait_equal
from tests.support.instance import wait_until
from tests.support.large_collections import LENGTH, TYPES, additions
from tests.support.replica_set import SETTLE_S, replica_set
from tests.support.tiers import scaled

ELEMENTS = 1000
WALK = {"seconds": 240, "pause_s_max": 1}
"""A worker that gets requests walks in shorter slices, so frequent polls would prolong the walk."""
OPTIONS = {"memory": "2GB", "log_size": "64MB", "ephemeral": False}


def fill(node, counts):
    """Returns the commands that give the collections' lengths."""
    lengths = []
    with shmcache.connect(node.url, timeout=SETTLE_S) as client:
        for kind, count in counts.items():
            for command in additions(kind, f"{kind}0", range(ELEMENTS), 8):
                client.execute_command(*command)
            for number in range(1, count):
                client.copy(f"{kind}0", f"{kind}{number}")
            lengths += [(LENGTH[kind], f"{kind}{number}") for number in range(count)]
    return lengths


def readiness(node):
    try:
        return check_ready(node.name, 5.0)
    except shmcache.ShmcacheError as error:
        return str(error)


def is_walking(node):
    return control.call(node.snapshot().shards[0].endpoints[0], "stats", {}, SETTLE_S)["rebuilding"]


def assert_complete(node, lengths, expected):
    with shmcache.connect(node.url + "?direct=true", timeout=SETTLE_S) as client:
        wait_until(lambda: not is_walking(node), what="the end of the walk", **WALK)
        assert {client.execute_command(*command) for command in lengths} == {ELEMENTS}
    assert digests(node) == expected


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    "counts", scaled([dict.fromkeys(TYPES, 800)], [{kind: 4000} for kind in TYPES]), ids="-".join
)
def test_restart_the_standby_then_stop_the_primary(etcd, counts):
    with replica_set(etcd, (1, 1), failover_after="20s", **OPTIONS) as nodes:
        lengths = fill(nodes.settle()[0], counts)
        primary, standby = nodes.settle()
        expected = digests(primary)
        assert standby.stop() == 0
        standby.start()
        # Sooner than the manual says: the probe waits for the walk, but a failover does not.
        wait_until(lambda: re.search("^ready|scanning", readiness(standby)), SETTLE_S, "a complete replica")
        assert primary.stop() == 0
        assert nodes.primary() is standby
        assert_complete(standby, lengths, expected)

        primary.start()
        wait_until(lambda: readiness(primary) == "ready: replica", what="`cluster probe ready`", **WALK)
        assert not is_walking(primary)


def test_restart_a_replica_as_a_primary():
    with pair(OPTIONS, OPTIONS) as (primary, replica):
        lengths = fill(primary, dict.fromkeys(TYPES, 40))
        wait_equal(primary, replica, seconds=SETTLE_S)
        assert replica.stop() == 0
        del replica.options["replica_of"]
        assert_complete(replica.start(), lengths, digests(primary))
