"""Blocked clients get UNBLOCKED when their instance becomes a replica."""

import asyncio
import contextlib
import socket
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

import shmcache
from cli.replication import relay_call
from shmcache.client.requests.blocking_commands.parking import _Wait
from shmcache.client.requests.blocking_commands.readiness import Readiness
from shmcache.errors import ReadOnly
from tests.replication.pairs import pair
from tests.support.instance import wait_until
from tests.support.signals import stopped

# Redis 7.0 sends this, and then closes the connection.
UNBLOCKED = (
    b"-UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)\r\n"
)
COMMANDS = [
    "BLPOP a b c 0",
    "BRPOP a 0",
    "BLMOVE a b LEFT LEFT 0",
    "BRPOPLPUSH a b 0",
    "BLMPOP 0 2 a b LEFT",
    "BZPOPMIN z 0",
    "BZPOPMAX z 0",
    "BZMPOP 0 1 z MIN",
    "XREAD BLOCK 0 STREAMS stream $",
    "XREADGROUP GROUP group consumer BLOCK 0 STREAMS stream >",
]
CALLS = {
    "blpop": lambda client, key: client.blpop([key], 60),
    "bzpopmin": lambda client, key: client.bzpopmin([key], 60),
    "xread": lambda client, key: client.xread({key: "0"}, block=60_000),
}


def call_sync(url, name, key):
    with shmcache.connect(url, timeout=30) as client:
        return CALLS[name](client, key)


def call_async(url, name, key):
    async def run():
        async with shmcache.aio.Client(url, timeout=30) as client:
            return await CALLS[name](client, key)

    return asyncio.run(run())


def test_a_switchover_unblocks_every_kind_of_client(monkeypatch):
    blocked, wait, receive = set(), Readiness.wait, _Wait.receive

    def noting(self, seconds):
        if seconds:
            blocked.add(self)
        return wait(self, seconds)

    monkeypatch.setattr(Readiness, "wait", noting)
    monkeypatch.setattr(_Wait, "receive", lambda self, until: (blocked.add(self), receive(self, until))[1])
    with (
        pair({"workers": 2, "resp": "127.0.0.1:0"}, {"relay_listen": "tcp://127.0.0.1:0"}) as (one, two),
        redis.Redis(port=one.resp_port) as admin,
        ThreadPoolExecutor(12) as pool,
        contextlib.ExitStack() as stack,
    ):
        admin.xgroup_create("stream", "group", mkstream=True)
        connections = {}
        for command in ["WAIT 2 0", *COMMANDS]:
            connections[command] = socket.create_connection(("127.0.0.1", one.resp_port), 30)
            stack.enter_context(connections[command]).sendall(f"{command}\r\nPING\r\n".encode())
        calls = [
            pool.submit(call, url, name, "missing")
            for call in (call_sync, call_async)
            for url in (one.url, one.tcp)
            for name in CALLS
        ]
        wait_until(lambda: len(blocked) == len(calls), 30)
        wait_until(lambda: admin.info("clients")["blocked_clients"] == len(connections), 30)
        relay_call(one.name, "switchover", {"to": two.name}, 30)
        for command, connection in connections.items():
            assert stack.enter_context(connection.makefile("rb")).read() == UNBLOCKED, command
        for call in calls:
            # Programs that catch ReadOnly keep working.
            assert isinstance(call.exception(30), ReadOnly)
            assert call.exception().code == "UNBLOCKED"

        # A command that starts on the replica is refused, or waits for replicated data.
        with pytest.raises(ReadOnly, match="READONLY"):
            call_sync(one.url, "blpop", "missing")
        with pytest.raises(redis.ReadOnlyError):
            admin.blpop(["missing"], 60)
        assert admin.xread({"missing": "0"}, block=300) == []


def test_a_write_that_waits_for_its_replica_holds_up_no_other_redis_client():
    options = {"workers": 1, "resp": "127.0.0.1:0", "ack": "1", "ack_timeout": 60_000}
    with pair(options, {}) as (one, two), contextlib.ExitStack() as stack:
        reader = stack.enter_context(redis.Redis(port=one.resp_port))
        writers = [
            stack.enter_context(socket.create_connection(("127.0.0.1", one.resp_port), 30)) for _ in range(3)
        ]
        assert reader.set("first", 1)
        with stopped(two.child_pid("relay")):
            for number, writer in enumerate(writers):
                writer.sendall(b"SET k%d 1\r\n" % number)
                wait_until(lambda key=f"k{number}": reader.exists(key), 10, "the write")
        assert [writer.recv(100) for writer in writers] == [b"+OK\r\n"] * 3
