"""Waiters and holders whose processes, connections and workers end; repeated requests; crowds; held replies."""

import asyncio
import contextlib
import os
import signal
import time
from concurrent.futures import wait
from pathlib import Path

import pytest

import shmcache
from shmcache.errors import NotReplicated
from shmcache.protocol.commands import slot_of_key
from tests.leases.callers import LONG_MS, SOON_S, callers, counted
from tests.replication.pairs import wait_equal
from tests.replication.test_two_way import mesh
from tests.resp.conftest import Wire, stopped_disk
from tests.server.test_rolling import restart
from tests.support.instance import RunningInstance, running_instance, wait_until
from tests.support.wire import wire


@pytest.mark.parametrize("way", ["shm", "aio-shm", "resp", "resp-db"])
def test_a_lease_ends_with_the_connection_that_took_it(instance: RunningInstance, way: str) -> None:
    with callers(way, instance) as ask:
        holder, renewer = ask.connect(), ask.connect()
        granted = ask("LEASE", "k", "a", LONG_MS, client=holder)
        assert ask("LEASE", "k", "a", LONG_MS, "RENEW", granted[1], client=renewer) == granted
        ask.clients.pop().close()
        second = ask.waiting("LEASE", "k", "b", LONG_MS)
        third = ask.waiting("LEASE", "k", "c", LONG_MS)
        for successor in (second, third):
            ask.clients.pop(1).close()
            assert successor.result(SOON_S)[0] == "LOAD"


def test_a_redis_client_that_is_gone_or_unblocked_gets_no_lock(instance: RunningInstance) -> None:
    with callers("resp", instance) as ask:
        ask("SET", "k", "a")
        with contextlib.closing(Wire(instance.resp_port)) as gone:
            gone.send(b"SET k b NX WAIT 60000\r\n")
            wait_until(lambda: counted(instance, "waiters") == 1)
        wait_until(lambda: counted(instance, "waiters") == 0)
        waiter = ask.waiting("SET", "k", "c", "NX")
        [blocked] = [client["id"] for client in ask.client.client_list() if "b" in client["flags"]]
        assert ask.client.client_unblock(blocked)
        assert not waiter.result(SOON_S)
        wait_until(lambda: counted(instance, "waiters") == 0)


@pytest.mark.parametrize("door", ["router", "worker", "replica"])
def test_copies_of_a_request_keep_its_place_and_get_one_reply(instance: RunningInstance, forwarder: RunningInstance, door: str) -> None:
    endpoint = {"router": instance.tcp, "worker": instance.snapshot().shards[0].endpoints[0], "replica": forwarder.tcp}[door]
    command, slot = ("SET", "b", "me", "NX", "WAIT", LONG_MS), slot_of_key("b")
    with callers("shm", instance) as ask, wire(endpoint) as line:
        ask("SET", "b", "holder")
        number = line.send(command, slot=slot)
        assert line.ask(("GET", "b"), slot=slot) == [b"holder"]
        ask.waiting("SET", "b", "later", "NX")
        for _ in range(3):
            line._request_id = number - 1
            line.send(command, slot=slot)
        assert line.ask(("GET", "b"), slot=slot) == [b"holder"]
        ask("DEL", "b")
        assert line.receive()[1] == ["OK"]
        assert line.ask(command, slot=slot) == ["OK"]
    for host in (instance, forwarder):
        with wire(host.tcp) as router:
            assert "'outstanding': 0" in str(router.control("stats", router=True))


def test_the_router_passes_on_malformed_waits(instance: RunningInstance) -> None:
    with wire(instance.tcp) as line:
        for odd in (None, [1], {"a": 1}, 1.5, -1, b"\xff", True):
            for command in (("LEASE", "b", "h", 1, "WAIT", odd), (odd, "b", "h", "NX", "WAIT", 1)):
                found = line.ask(command, slot=slot_of_key("b"))
                assert isinstance(found[0] if isinstance(found, list) else found, Exception)


def test_resending_neither_shortens_nor_restarts_a_wait(instance: RunningInstance) -> None:
    with callers("tcp", instance) as ask:
        ask("SET", "k", "a")
        began = time.monotonic()
        assert not ask("SET", "k", "b", "NX", "WAIT", 1200, client=ask.client.with_options(ack=0))
        assert time.monotonic() - began >= 1.19


@pytest.mark.parametrize("way", ["url", "tcp"])
def test_a_crowd_on_one_connection_does_not_keep_out_the_fill(instance: RunningInstance, way: str) -> None:
    """They are more than the router's limits, and than a worker answers in one turn."""

    async def crowd() -> None:
        async with shmcache.aio.connect(getattr(instance, way), timeout=30) as client:
            ask = client.execute_command
            _, token = await ask("LEASE", way, "first", LONG_MS)
            waiters = asyncio.gather(*(ask("LEASE", way, holder, LONG_MS, "WAIT", LONG_MS) for holder in range(300)))
            await asyncio.to_thread(wait_until, lambda: counted(instance, "waiters") == 300)
            stamp = await ask("FILL", way, token, "v")
            assert await waiters == [["HIT", stamp, b"v"]] * 300

    asyncio.run(crowd())


def test_a_waiters_reply_waits_for_replicas(instance: RunningInstance) -> None:
    with callers("shm", instance) as ask:
        ask("SET", "k", "a", "PX", 100)
        with pytest.raises(NotReplicated):
            ask("SET", "k", "b", "NX", "WAIT", LONG_MS, client=ask.client.with_options(ack=2, ack_timeout=0.05))
        assert ask("GET", "k") == b"b"


def test_a_waiters_reply_waits_for_the_disk(tmp_path: Path) -> None:
    with running_instance(workers=1, data_dir=str(tmp_path / "data"), aof="always") as own, callers("shm", own) as ask:
        ask("SET", "k", "a")
        waiter = ask.waiting("SET", "k", "b", "NX")
        with stopped_disk(own) as is_written:
            ask.threads.submit(ask, "DEL", "k")
            is_written("k", b"b")
            time.sleep(0.1)
            assert not waiter.done()
        assert waiter.result(SOON_S)


@pytest.mark.parametrize("how", ["killed", pytest.param("rolled", marks=pytest.mark.slow)])
def test_waiters_ask_the_next_worker(instance: RunningInstance, forwarder: RunningInstance, how: str) -> None:
    # A rolling restart closes Redis connections.
    ways = ["shm", "aio-shm", "tcp", *["resp"] * (how == "killed")]
    with contextlib.ExitStack() as stack:
        asks = [stack.enter_context(callers(way, host, instance)) for way in ways for host in (instance, forwarder)]
        tokens = [ask.load(f"{{b}}{at}") for at, ask in enumerate(asks)]
        loads = [ask.waiting("LEASE", f"{{b}}{at}", "next", LONG_MS) for at, ask in enumerate(asks)]
        asks[0]("SET", "b", "holder")
        locks = [ask.waiting("SET", "b", at, "NX", "PX", 1) for at, ask in enumerate(asks)]
        if how == "killed":
            instance.kill_worker(0)
        else:
            assert restart(instance, "--rolling").returncode == 0
        wait(loads, SOON_S)
        assert [load.done() and load.result()[0] for load in loads] == ["LOAD"] * len(asks)
        assert {asks[0]("FILL", f"{{b}}{at}", token, "old") for at, token in enumerate(tokens)} == {None}
        assert not any(lock.done() for lock in locks)
        asks[0]("DEL", "b")
        assert all(lock.result(SOON_S) for lock in locks)


@pytest.mark.slow
def test_a_lease_outlasts_the_router(instance: RunningInstance) -> None:
    with callers("tcp", instance) as ask:
        token = ask.load("k")
        waiter = ask.waiting("LEASE", "k", "b", LONG_MS)
        os.kill(instance.router_pid(), signal.SIGKILL)
        assert ask.load("k", "RENEW", token) == token
        ask("FILL", "k", token, "v")
        assert waiter.result(SOON_S)[2] == b"v"


@pytest.mark.slow
def test_a_fill_reaches_peers_behind_records_with_later_stamps() -> None:
    with mesh(2) as (one, two), callers("shm", one) as ask, shmcache.connect(two.url) as peer:
        token = ask.load("k")
        ask("SET", "later", 1)
        wait_equal(one, two)
        ask("FILL", "k", token, "v")
        wait_until(lambda: peer.get("k") == b"v")
