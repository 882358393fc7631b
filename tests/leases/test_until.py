"""LEASE with UNTIL: its syntax, and blocked clients of a replica."""

from concurrent.futures import ThreadPoolExecutor

import pytest

import shmcache
from shmcache.client.requests.blocking_commands import readiness
from shmcache.errors import ResponseError
from tests.leases.callers import counted
from tests.replication.pairs import replica, wait_caught_up
from tests.support.instance import wait_until


@pytest.mark.parametrize(
    "words", ["", "SOON", "AFTER", "AFTER x", "GROUP", "EXISTS KEEP", "EXISTS PERMITS 2", "EXISTS RENEW 1"]
)
def test_a_malformed_condition_is_refused(instance, words):
    with shmcache.connect(instance.url) as client, pytest.raises(ResponseError, match=r"syntax|stream ID"):
        client.execute_command("LEASE", "key", "holder", 5, "UNTIL", *words.split())


def test_a_turn_lasts_until_the_next_write(instance):
    with shmcache.connect(instance.url) as client:

        def ask(holder):
            return client.execute_command("LEASE", "turns", holder, 600_000, "UNTIL", "EXISTS")

        assert ask("a") == ["BUSY"]
        client.rpush("turns", 1, 2)
        assert (ask("a"), ask("b")) == (["READY"], ["BUSY"])
        client.lpop("turns")
        assert ask("b") == ["READY"]


@pytest.mark.parametrize("way", ["url", "tcp"])
def test_clients_of_a_forwarding_replica_wait_at_the_primary(instance, forwarder, way, monkeypatch):
    monkeypatch.setattr(readiness, "CLIENT_WAIT_S_MAX", 100)
    with (
        shmcache.connect(instance.url) as writer,
        shmcache.connect(getattr(forwarder, way)) as client,
        ThreadPoolExecutor(2) as pool,
    ):
        popped = pool.submit(client.blpop, ["{jobs}:first", "{jobs}:second"], 100)
        read = pool.submit(client.xread, {f"events:{way}": "0"}, block=100_000)
        # A local client's XREAD waits in the replica's worker.
        wait_until(lambda: counted(instance, "waiters") == (2 if way == "url" else 3), 20)
        writer.rpush("{jobs}:second", "job")
        writer.xadd(f"events:{way}", {"new": 1})
        assert popped.result(20)[1] == b"job"
        assert "new" in str(read.result(20))


@pytest.mark.parametrize(("way", "most"), [("url", 1), ("tcp", 100)])
def test_xread_on_a_read_only_replica_does_not_spin(instance, monkeypatch, way, most):
    waits, wait = [], readiness.Readiness.wait
    monkeypatch.setattr(readiness.Readiness, "wait", lambda *args: (waits.append(1), wait(*args))[1])
    with (
        replica(instance, workers=1) as follower,
        shmcache.connect(instance.url) as writer,
        shmcache.connect(getattr(follower, way)) as client,
        ThreadPoolExecutor(1) as pool,
    ):
        wait_caught_up(follower)
        assert not client.xread({f"polled:{way}": "0"}, block=200)
        assert len(waits) < most
        read = pool.submit(client.xread, {f"polled:{way}": "0"}, block=30_000)
        writer.xadd(f"polled:{way}", {"new": 1})
        assert "new" in str(read.result(30))
