"""Acknowledged writes to a replica set while its nodes change, and a comparison of what the nodes hold."""

import contextlib
import itertools
import threading
import time

import shmcache
from shmcache.errors import ShmcacheError
from tests.replication.pairs import wait_equal
from tests.support.collections import collections
from tests.support.instance import wait_until
from tests.support.replica_set import SETTLE_S, has_lease
from tests.support.tiers import scaled

ACCOUNTS = [f"account:{number}" for number in range(6)]
_PAUSE_S = scaled(0.025, 0.003)


def syncs(*nodes):
    """Full and partial syncs that each node has started."""
    return [node.log().count(" sync started") for node in nodes]


def contents(node):
    with shmcache.connect(node.url, timeout=30) as client:
        keys = sorted(client.scan_iter(count=1000))
        strings = dict(zip(keys, client.mget(keys), strict=True)) if keys else {}
        return strings | collections(client, [key for key, value in strings.items() if value is None])


def assert_same(*nodes):
    """Returns what they all hold."""
    wait_equal(*nodes, seconds=SETTLE_S)
    first, *others = map(contents, nodes)
    assert all(other == first for other in others)
    return first


class Load:
    """Cross-shard transactions at whichever node has the lease. A failed one is not repeated."""

    def __init__(self, nodes):
        self._nodes, self._done = nodes, threading.Event()
        self._thread = threading.Thread(target=self._write)
        self._acknowledged, self._acknowledged_at, self._pause_s = [], time.monotonic(), 0.0

    def __enter__(self):
        with shmcache.connect(self._nodes.settle()[0].url, timeout=30) as client:
            client.delete(*ACCOUNTS, "numbers", "queue")
        self._thread.start()
        self.wait()
        return self

    def __exit__(self, *_):
        self._done.set()
        self._thread.join()

    def wait(self):
        """For further acknowledged writes. Returns the longest pause since the previous call."""
        count = len(self._acknowledged) + 5
        wait_until(lambda: len(self._acknowledged) >= count, SETTLE_S, "acknowledged writes")
        pause_s, self._pause_s = self._pause_s, 0.0
        return round(pause_s, 3)

    def _write(self):
        numbers = itertools.count()
        while not self._done.wait(_PAUSE_S):
            for node in self._nodes.running():
                with contextlib.suppress(ShmcacheError):
                    if has_lease(node):
                        self._write_to(node, numbers)

    def _write_to(self, node, numbers):
        with shmcache.connect(node.url, timeout=5, ack="standby", ack_timeout=5) as client:
            while has_lease(node) and not self._done.wait(_PAUSE_S):
                number, transaction = next(numbers), client.pipeline(transaction=True)
                for key in ACCOUNTS:
                    transaction.incr(key)
                transaction.hset("numbers", number, 1).rpush("queue", number).execute()
                now = time.monotonic()
                self._pause_s, self._acknowledged_at = max(self._pause_s, now - self._acknowledged_at), now
                self._acknowledged.append(number)

    def check(self):
        """All nodes hold the same: every acknowledged transaction, and no part of one."""
        found = assert_same(*self._nodes.settle())
        numbers = {int(number) for number in found[b"numbers"][1]}
        assert numbers >= set(self._acknowledged)
        assert [int(number) for number in found[b"queue"][1]] == sorted(numbers)
        assert {int(found[key.encode()]) for key in ACCOUNTS} == {len(numbers)}
        return found
