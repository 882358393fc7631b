"""A primary, its replica and that replica's replica, and the faults that strike them.

The first two can be active-active peers instead, of which only the first gets writes.
"""

import contextlib
import os
import signal
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from shmcache import _engine
from shmcache.errors import LayoutMismatch
from shmcache.protocol.shm.full_syncs import FullSyncs
from shmcache.replication.shipping import OwnLogs
from tests.atomicity import audit
from tests.atomicity.clients import Port, Refused
from tests.atomicity.workloads import HASH_TAG
from tests.chaos.fail_points import FailPoints
from tests.replication import pairs
from tests.support.instance import running_instance, wait_until
from tests.support.ports import free_port

NODES = ("primary", "replica", "second replica")
LOG_MB = 8
MEMORY_MB = 256
_RARE_POINTS = ("Slab", "Heap", "Index", "Overflow", "Chain", "Split", "Merge", "Tombstone", "Pins", "Hole")
POINTS = [point for point in _engine.FAIL_POINTS if not point.startswith(_RARE_POINTS)]
POINT_S_MAX = 0.3
SETTLE_S_MAX = 30


class Chain:
    def __init__(self, stack, workers, chance, has_peers=False):
        self.has_peers, addresses = has_peers, [f"tcp://127.0.0.1:{free_port()}" for _ in range(2)]
        self.nodes, self._points, self._chance = [], [], chance
        self.folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="shmc-oracle-")))
        self.data_dir = self.folder / "data"
        for number, count in enumerate(workers):
            hooks = Path(tempfile.mkdtemp(dir=self.folder))
            self._points.append(FailPoints(hooks, POINTS))
            audit.add_hook(self._points[-1])
            options = {
                "workers": count,
                "memory": f"{MEMORY_MB}MB",
                "log_size": f"{LOG_MB}MB",
                "resp": f"127.0.0.1:{free_port()}",
                "relay_listen": f"tcp://127.0.0.1:{_free_port_pair()}",
                "ephemeral": True,
                "stay_awake": "off",
                "log_level": "info",
                "environment": {"PYTHONPATH": str(hooks)},
            }
            if number == 0:
                options |= {"data_dir": self.data_dir, "aof": "everysec", "snapshot_keep": 1}
            if has_peers and number < 2:
                options |= {"node": number + 1, "listen": addresses[number], "peers": addresses[1 - number]}
            is_replica = number > has_peers
            node = pairs.replica(self.nodes[-1], **options) if is_replica else running_instance(**options)
            self.nodes.append(stack.enter_context(node))
        self.primary = self.nodes[0]
        self.resets = [0] * len(self.nodes)
        """Odd from a stop until the first sync has begun. Until then a replica is an empty cache."""

    def wait_equal(self, is_full=False):
        for replica in self.nodes[1:]:
            pairs.wait_caught_up(replica)
        # A killed worker can leave elements of a deleted collection behind, which no read finds.
        # A full peer's evictions are not replicated to the other peer.
        pairs.wait_equal(*self.nodes[is_full and self.has_peers :], seconds=SETTLE_S_MAX, keys_only=True)

    def sync_marks(self):
        """For each replica, its relay's pid and the number of shards that this relay has synced."""
        found = [pairs.status(replica) for replica in self.nodes[1:]]
        return [(one["process"]["pid"], one["links"][0]["copies"]) for one in found]

    def syncs_since(self, marks):
        """For each replica, whether it has had a full sync."""
        return [new != old and new[1] > 0 for old, new in zip(marks, self.sync_marks(), strict=True)]

    def heap_faults(self):
        for name, node, points in zip(NODES, self.nodes, self._points, strict=True):
            yield from ((name, fault) for fault in audit.faults(node, points))

    def deaths_at_points(self):
        return sum(points.died_at().total() for points in self._points)

    def kill(self, wait_for_write):
        """Kill a worker or a relay, and wait for its successor. Returns the victim and the kills."""
        number = self._chance.choice((0, 0, 1, 2))
        node, victim = self.nodes[number], self._chance.choice(("worker", "worker", "fail point", "relay"))
        table = node.snapshot().table
        key = self._chance.choice((HASH_TAG, HASH_TAG, str(self._chance.random())))
        shard = table.shard_of(_engine.key_slot(key))
        relay = pairs.relay_pid(node)
        wait_for_write()
        if victim == "worker":
            node.wait_healed(shard, node.kill_worker(shard))
        elif victim == "fail point":
            self._points[number].strike(node, shard, POINT_S_MAX)
        else:
            os.kill(relay, signal.SIGKILL)
            wait_until(
                lambda: node.child_pid("relay") not in (0, relay) and pairs.role(node), what="new relay"
            )
        return f"{victim} of the {NODES[number]}", 2 if victim == "fail point" else 1

    def sync(self):
        """Restart a replica, either empty or with old data after a log overrun in one or more shards."""
        number, is_empty = self._chance.choice((1, 2)), self._chance.random() < 0.3
        node = self.nodes[number]
        if is_empty:
            self.resets[number] += 1
            node.stop()
        else:
            node.kill()
            with contextlib.closing(Port(self.primary.resp_port)) as port, contextlib.suppress(Refused):
                key = self._chance.choice((f"{HASH_TAG}overrun", "overrun"))
                for _ in range(LOG_MB * 3):
                    # In a transaction, a full cache neither keeps the value nor evicts much for it.
                    port.transaction([["SET", key, self._chance.randbytes(64) * 8192], ["DEL", key]])
        with ThreadPoolExecutor(1) as pool:
            started = pool.submit(node.start)
            if is_empty and not self.has_peers:
                wait_until(lambda: _has_begun_a_sync(node), 60, "the first sync", pause_s_max=0.002)
            self.resets[number] += is_empty
            started.result()
        pairs.wait_caught_up(node)
        return f"sync of the {'empty ' * is_empty}{NODES[number]}"


def _has_begun_a_sync(node):
    """In all shards: no entry arrives before that."""
    with contextlib.closing(FullSyncs(node.name)) as syncs, contextlib.suppress(LayoutMismatch):
        syncs.poll()
        return syncs.count > 1 or (syncs.count == 1 and any(OwnLogs(node.snapshot()).entries()))
    return False


def _free_port_pair():
    """The first of two, so that a restarted relay keeps its address."""
    return next(first for first in iter(free_port, None) if free_port() == first + 1)
