"""Three nodes and three etcd members in network namespaces, with links that tests cut."""

import contextlib
import threading
import time

import shmcache
from shmcache.errors import ShmcacheError
from tests.support import netns
from tests.support.etcd import etcd_cluster
from tests.support.hosts import hosts
from tests.support.replica_set import has_lease, replica_set

ETCD_HOST = 3


def host_of(node):
    return "abc".index(node.options["node_name"])


def _has_lease(node):
    with contextlib.suppress(ShmcacheError):
        return has_lease(node)
    return False


@contextlib.contextmanager
def one_lease_at_a_time(nodes):
    """Samples the leases of all nodes, which share this machine's clock."""
    done, doubles = threading.Event(), []

    def watch():
        while not done.is_set():
            holders = [node for node in nodes if _has_lease(node)]
            # The first may have handed over between the two reads.
            if len(holders) > 1 and _has_lease(holders[0]) and _has_lease(holders[1]):
                doubles.append([node.options["node_name"] for node in holders])
            time.sleep(0.02)

    thread = threading.Thread(target=watch)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()
    assert not doubles, f"two nodes had a lease at once: {doubles[0]}"


@contextlib.contextmanager
def network(failover_s, keys):
    """Yields the settled replica set with that many keys, and the hosts."""
    with contextlib.ExitStack() as stack:
        wires = stack.enter_context(hosts(4))
        member = wires[ETCD_HOST].address, netns.command_prefix(wires[ETCD_HOST].namespace)
        etcd = stack.enter_context(etcd_cluster(hosts=[member] * 3))
        options = {"curve": "off", "etcd_plaintext": True, "ephemeral": False, "memory": "128MB"}
        nodes = stack.enter_context(
            replica_set(etcd, starts=False, failover_after=f"{failover_s}s", **options)
        )
        for node, host in zip(nodes.nodes.values(), wires, strict=False):
            node.prefix = netns.command_prefix(host.namespace)
            node.options |= {
                "listen": f"tcp://{host.address}:7400",
                "relay_listen": f"tcp://{host.address}:7410",
            }
        with wires[ETCD_HOST].inside():
            etcd.wait_ready()
        nodes.start()
        with shmcache.connect(nodes.settle()[0].url, timeout=60) as client:
            for first in range(0, keys, 1000):
                client.mset({f"bulk:{number}": number for number in range(first, first + 1000)})
        with one_lease_at_a_time(list(nodes.nodes.values())):
            yield nodes, wires
