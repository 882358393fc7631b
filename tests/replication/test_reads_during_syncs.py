"""A replica with incomplete data answers reads of one entry, and refuses all others."""

import asyncio
import contextlib
from dataclasses import replace

import pytest

import shmcache
import shmcache.aio
from cli.replication import relay_call
from shmcache._engine import Busy
from shmcache.errors import Loading, ReadOnly
from shmcache.protocol.attach import open_reader
from shmcache.protocol.shm.replication import Completeness, ReplicationRegion
from tests.replication.pairs import primary, replica, status, wait_caught_up
from tests.support.instance import wait_until
from tests.support.library import LocalWire
from tests.support.ports import free_port
from tests.support.signals import stopped

NAMES = [f"m{number}" for number in range(1500)]
# With two workers, `a` and `b` are in different shards.
REFUSED = [
    *(
        "SCARD set",
        "SISMEMBER set m1",
        "SMISMEMBER set m1 m2",
        "SSCAN set 0",
        "DUMP set",
        "SORT_RO set ALPHA",
    ),
    *("HGET hash m1", "HLEN hash", "HTTL hash FIELDS 1 m1", "LINDEX list 0", "ZSCORE zset m1", "XLEN stream"),
    *("LLEN none", "HGET none f", "SMEMBERS none"),
    *("MGET a b", "MGET a {a}2", "MGET b {b}2", "EXISTS a b", "LCS a b", "SUNION x y", "SORT_RO few BY *"),
    *("EVAL_RO return(1) 0", "EVAL return(1) 2 a b"),
]
ANSWERED = ["GET a", "MGET b", "GET none", "HMGET small f g", "SORT_RO few", "TYPE set", "DBSIZE", "KEYS a"]


def fill(instance):
    with shmcache.connect(instance.url) as client, shmcache.Cache(instance.url, prefix="c:") as cache:
        client.mset({"a": 1, "b": 2})
        client.sadd("set", *NAMES)
        client.rpush("list", *NAMES)
        client.hset("hash", mapping=dict.fromkeys(NAMES, 1))
        client.zadd("zset", dict.fromkeys(NAMES, 1))
        client.xadd("stream", {"f": 1})
        client.hset("small", "f", 1)
        client.rpush("few", 2, 1)
        cache.set_many({"one": 1, "two": 2}, tags=["t", "u"])
        cache.set("untagged", 3, tags=["gone"])
        cache.delete_tag("gone")


@contextlib.contextmanager
def interrupted_sync():
    """A replica after a warm restart in the middle of a sync. Its primary is gone."""
    with primary(ephemeral=False, workers=2, resp="127.0.0.1:0") as instance:
        fill(instance)
        instance.stop()
        region, nobody = ReplicationRegion.take(instance.name, 2), f"tcp://127.0.0.1:{free_port()}"
        identity = replace(region.identity(), role="replica", upstream=nobody, syncing=True)
        region.store_identity(identity, Completeness.SYNCING)
        yield instance.start()


@pytest.fixture(scope="module")
def syncing():
    with interrupted_sync() as instance:
        yield instance


def refused(ask):
    """Those of the commands that get LOADING. No other error is expected."""
    found = []
    for command in REFUSED + ANSWERED:
        try:
            ask(*command.split())
        except Loading:
            found.append(command)
    return found


@pytest.mark.parametrize("way", ["url", "tcp"])
def test_the_client_reads_only_single_entries(syncing, way):
    with shmcache.connect(getattr(syncing, way)) as client:
        assert refused(client.execute_command) == REFUSED
        for read in (
            lambda: client.hget("hash", "m1"),
            lambda: client.hget("none", "f"),
            lambda: client.mget("a", "b"),
        ):
            with pytest.raises(Loading):
                read()
        with pytest.raises(Loading):
            client.pipeline(transaction=True).get("a").execute()
        mixed = client.pipeline(transaction=False).xlen("stream").hget("small", "f").llen("few").scard("set")
        assert mixed.execute(raise_on_error=False)[1:3] == [b"1", 2]
        with pytest.raises(ReadOnly):
            client.pipeline(transaction=True).get("a").set("b", 1).execute()
        pipeline = (
            client.pipeline(transaction=False).mget("a", "b").get("b").scard("set").get("a").xlen("stream")
        )
        found = [type(one) for one in pipeline.execute(raise_on_error=False)]
        assert found == [Loading, bytes, Loading, bytes, Loading]
        assert sorted(client.scan_iter("?")) == [b"a", b"b"]

    async def read():
        async with shmcache.aio.Client(getattr(syncing, way)) as client:
            with pytest.raises(Loading):
                await client.sismember("set", "m1")
            return await client.get("a")

    assert asyncio.run(read()) == b"1"


@pytest.mark.parametrize("way", ["url", "tcp"])
@pytest.mark.slow
def test_a_cache_keeps_its_hits(syncing, way):
    with shmcache.Cache(getattr(syncing, way), prefix="c:", when_down="raise") as cache:
        assert cache.get_many(["one", "two", "untagged", "none"]) == {"one": 1, "two": 2}


def code(reply):
    """Of an error; otherwise None."""
    return reply.split()[0] if isinstance(reply, str) and reply.startswith("-") else None


@pytest.mark.parametrize("greets", [False, True], ids=["port", "library"])
@pytest.mark.slow
def test_redis_clients_read_only_single_entries(syncing, greets):
    with LocalWire(syncing.resp_port, greets=greets) as wire:
        found = {command: code(wire.ask(command)) for command in REFUSED + ANSWERED}
        assert found == dict.fromkeys(REFUSED, "-LOADING") | dict.fromkeys(ANSWERED)
        *_, results = map(wire.ask, ("MULTI", "GET a", "GET b", "EXEC"))
        assert [*map(code, results)] == ["-LOADING"] * 2
        assert [wire.ask(command) for command in ("SELECT 1", "DBSIZE", "KEYS *")] == ["+OK", 0, []]


@pytest.mark.slow
def test_the_refusals_outlast_a_worker_and_end_with_a_promotion():
    with interrupted_sync() as instance, shmcache.connect(instance.url) as client:
        with stopped(instance.child_pid("relay")):
            instance.wait_healed(0, instance.kill_worker(0))
            assert refused(client.execute_command) == REFUSED
        relay_call(instance.name, "promote", timeout=30)
        assert refused(client.execute_command) == []
        reader = open_reader(instance.snapshot())

        def reads_shared_memory():
            with contextlib.suppress(Busy):
                return reader.mget(["a", "b"]) and reader.command("HGET", "hash", "m1")

        wait_until(reads_shared_memory)


@pytest.mark.slow
def test_a_replica_reports_its_sync_and_can_refuse_stale_data():
    with primary() as one, replica(one, workers=2, resp="127.0.0.1:0") as two:
        with shmcache.connect(one.url, ack=1) as client:
            client.set("a", 1)
        with LocalWire(two.resp_port) as wire, LocalWire(two.resp_port) as queued:
            assert wire.ask("CONFIG SET replica-serve-stale-data no") == "+OK"
            assert wire.ask("CONFIG GET slave-serve-stale-data")[1] == b"no"
            assert wire.locally("GET a") == b"1"
            assert [queued.ask(command) for command in ("MULTI", "GET a")] == ["+OK", "+QUEUED"]
            one.stop()
            wait_until(lambda: status(two)["links"][0]["state"] != "following")
            commands = "GET a", "SET a 2", "PING", "ECHO x", "MULTI", "GET a", "EXEC"
            expected = ["-MASTERDOWN", "-READONLY", "-MASTERDOWN", None, None, "-MASTERDOWN", "-EXECABORT"]
            assert [code(wire.ask(command)) for command in commands] == expected
            assert code(wire.ask("EVAL return(1) 0")) == "-MASTERDOWN"
            assert "because of: MASTERDOWN" in queued.ask("EXEC")
            # The sync cannot end without this worker.
            with stopped(two.worker_pid(1)):
                one.start()
                wait_until(lambda: wire.ask("ROLE")[3:] == [b"sync", -1])
                assert [code(wire.ask(command)) for command in ("GET b", "MGET b {b}2")] == [
                    "-MASTERDOWN"
                ] * 2
                info = wire.ask("INFO replication")
                assert b"master_link_status:down" in info and b"master_sync_in_progress:1" in info
                assert wire.ask("CONFIG SET replica-serve-stale-data yes") == "+OK"
                wait_until(lambda: code(wire.ask("MGET b {b}2")) == "-LOADING")
            wait_caught_up(two)
            assert b"master_link_status:up" in wire.ask("INFO replication")
            assert wire.ask("MGET a b") == ["$-1", "$-1"]
