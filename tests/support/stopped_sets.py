"""Replica sets with AOFs that stop as a whole, and start in the wrong order."""

import contextlib
import json
import time

import redis

from shmcache.cluster.registry import prefix_of
from shmcache.cluster.timing import Timing
from shmcache.protocol.wire.membership import SetState, canonical
from tests.support.etcd import etcd_cluster
from tests.support.instance import remove_objects, wait_until
from tests.support.releases import served_by
from tests.support.replica_set import SETTLE_S, agent_call, has_lease, replica_set

_SHORT_FAILOVER_MS = 10


@contextlib.contextmanager
def set_with_aof(etcd, workers=(1, 1), **options):
    """Its nodes have not started."""
    options = {"ephemeral": False, "aof": "always", "failover_after": "3s"} | options
    with replica_set(etcd, workers, starts=False, **options) as nodes:
        for node in nodes.nodes.values():
            node.options["data_dir"] = node.folder / "data"
        yield nodes


def stored_state(etcd, nodes):
    with contextlib.closing(etcd.client(prefix_of(nodes.name))) as client:
        return SetState.parse(client.read(SETTLE_S)["set/s0"])


def shorten_timeout(etcd, nodes):
    """Cuts a stopped set's heartbeat timeout to 0.4 s, because it scales with `failover_ms` in etcd.

    The leases keep their length. Nodes that have kept their memory adopt only a later version.
    """
    old = stored_state(etcd, nodes).text
    new = json.loads(old) | {"failover_ms": _SHORT_FAILOVER_MS}
    new |= {name: new[name] + 1 for name in ("version", "stop_version") if name in new}
    with contextlib.closing(etcd.client(prefix_of(nodes.name))) as client:
        client.swap({"set/s0": old}, {"set/s0": canonical(new)}, SETTLE_S)


def outlast_timeout(nodes):
    """Returns when the running nodes have had time to elect one of them."""

    def has_begun():
        stamps = (agent_call(node, "state")["report"]["stamp"] for node in nodes.running())
        return min(stamps) >= 0 or any(map(has_lease, nodes.running()))

    wait_until(has_begun, SETTLE_S, "an election")
    time.sleep(4 * Timing.of(_SHORT_FAILOVER_MS).heartbeat_timeout / 1e6)


def assert_waits(etcd, nodes):
    outlast_timeout(nodes)
    state = stored_state(etcd, nodes)
    assert state.failover_ms == _SHORT_FAILOVER_MS, f"{state.primary} has taken over with older data"


def restart_cluster_in_wrong_order(python):
    """This Python's package runs three nodes. After their reboot, redis-py finds all that it has written."""
    with etcd_cluster() as etcd, set_with_aof(etcd, (1, 1, 1), resp="127.0.0.1:0") as nodes:
        for node in nodes.nodes.values():
            node.prefix = served_by(str(python))
            node.environment = {"PYTHONPATH": "", "PYTHONDONTWRITEBYTECODE": ""}

        def connect():
            return redis.Redis("127.0.0.1", nodes.primary().resp_port, socket_timeout=SETTLE_S)

        nodes.start()
        order, written = nodes.settle(), {}
        for turn, node in enumerate(order):
            if node is not order[-1]:
                nodes.settle()
            values = {f"key:{turn}:{number}": b"%d" % number for number in range(100)}
            with connect() as client:
                assert client.mset(values)
            written |= values
            assert node.stop() == 0
            remove_objects(node.name)
        shorten_timeout(etcd, nodes)
        order[0].start()
        outlast_timeout(nodes)
        nodes.start()
        nodes.settle()
        with connect() as client:
            assert client.mget(list(written)) == list(written.values()), "writes are lost"
