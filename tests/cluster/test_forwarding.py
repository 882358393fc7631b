"""Every node of a cluster takes every command: a replica forwards writes to the primary."""

import contextlib
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import shmcache
from shmcache._engine import key_slot
from shmcache.errors import OutcomeUnknown, TooStale, Unavailable
from shmcache.protocol.wire import codec, control, envelopes, frames
from shmcache.protocol.wire.clocks import now_us
from tests.cluster.applications import frozen
from tests.support.etcd import etcd_cluster
from tests.support.forwarded_commands import KEYS, check_all
from tests.support.instance import wait_until
from tests.support.replica_set import (
    SETTLE_S,
    has_lease,
    memory_of,
    replica_set,
    request_failover,
)
from tests.support.wire import wire

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def nodes(etcd):
    with replica_set(etcd, workers=(3, 2), failover_after="10s") as found:
        yield found


def test_the_topology_names_the_roles_and_addresses(nodes):
    primary, standby = (memory_of(node) for node in nodes.settle())
    found = control.call(standby.node.router, "topology", {}, 30)["cluster"]
    assert found["node"] == standby.node.name
    assert found["version"] == standby.state.version
    roles = {"epoch": primary.state.epoch, "primary": primary.node.name, "standby": standby.node.name}
    assert found["sets"] == {"s0": roles}
    address = {"set": "s0", "router": primary.node.router, "resp": "", "key": ""}
    assert found["nodes"][primary.node.name] == address


def test_every_command_works_on_the_standby(nodes):
    primary, standby = nodes.settle()
    with shmcache.connect(standby.url, timeout=30) as client:
        check_all(client, primary.url)


def test_a_planned_failover_fails_no_command_and_repeats_none(nodes):
    primary, standby = nodes.settle()
    is_done, counts = threading.Event(), {}

    def count(url):
        keys = [f"{url}:{key}" for key in KEYS[:4]]
        with shmcache.connect(url, timeout=60) as client:
            while not is_done.is_set():
                pipeline, expected = client.pipeline(transaction=True), counts.get(url, 0) + 1
                for key in keys:
                    pipeline.incr(key)
                assert pipeline.execute() == [expected] * len(keys)
                assert client.incr(url) == expected
                assert client.mget(keys) == [b"%d" % expected] * len(keys)
                counts[url] = expected

    def wait_for_progress():
        before = dict(counts)

        def has_progressed(url):
            return clients[url].done() or counts.get(url, 0) > before.get(url, 0) + 3

        wait_until(lambda: all(map(has_progressed, clients)), SETTLE_S, "writes on every node")

    def pop(url):
        with shmcache.connect(url, timeout=60) as client:
            return client.blpop(f"jobs:{url}", SETTLE_S)

    with ThreadPoolExecutor(6) as pool:
        waiters = {node.url: pool.submit(pop, node.url) for node in (primary, standby)}
        clients = {
            url: pool.submit(count, url) for node in (primary, standby) for url in (node.url, node.tcp)
        }
        try:
            wait_for_progress()
            request_failover(primary)
            assert nodes.primary(other_than=primary) is standby
            wait_for_progress()
        finally:
            is_done.set()
            with shmcache.connect(primary.url, timeout=60) as pusher:
                for url in waiters:
                    pusher.rpush(f"jobs:{url}", "job")
    assert [waiter.result()[1] for waiter in waiters.values()] == [b"job"] * 2
    for client in clients.values():
        client.result()


def test_a_forwarded_write_counts_only_at_its_primary_in_its_epoch_and_in_time(nodes):
    primary, standby = nodes.settle()
    state, later_us = memory_of(primary).state, now_us() + 600_000_000

    def forward(node, epoch, arrive_by_us):
        envelope = envelopes.for_request(arrive_by_us, envelopes.term_of(epoch, state.primary))
        with wire(node.tcp, 30_000) as plain:
            batch = codec.encode_commands([("INCR", "forwarded")])
            header = frames.pack_header(slot=key_slot("forwarded"))
            plain.socket.send_multipart([b"client", envelope, header, batch])
            return plain.receive()[1]

    assert type(forward(standby, state.epoch, later_us)) is Unavailable
    assert type(forward(primary, state.epoch - 1, later_us)) is Unavailable
    assert type(forward(primary, state.epoch, now_us())) is Unavailable
    assert forward(primary, state.epoch, later_us) == [1]


def test_a_write_to_a_frozen_primary_is_answered_and_never_executed_later(etcd):
    with replica_set(etcd, workers=(2, 1, 3), failover_after="4s") as found:
        primary, standby, third = found.settle()
        with contextlib.ExitStack() as stack:
            wires = [stack.enter_context(wire(node.tcp, 60_000)) for node in (standby, third)]
            assert [one.ask(["INCR", "n"]) for one in wires] == [[1], [2]]
            with frozen(primary):
                for one in wires:
                    one.send(["INCR", "n"])
                assert [type(one.receive()[1]) for one in wires] == [OutcomeUnknown] * 2
                with shmcache.connect(third.url, timeout=60) as client:
                    assert client.incr("n") == 3
        found.settle()
        with shmcache.connect(primary.url, timeout=60) as client:
            assert client.incr("n") == 4


def test_a_primary_without_a_lease_refuses_remote_reads():
    with etcd_cluster() as own_etcd:
        own_etcd.wait_ready()
        with replica_set(own_etcd, workers=(2, 1)) as found:
            primary, standby = found.settle()
            with shmcache.connect(primary.url, timeout=30) as client:
                client.set("key", 1)
            with wire(primary.tcp, 30_000) as plain, wire(primary.tcp, 30_000) as stale:

                def read_stale(max_staleness_ms):
                    options = codec.encode_options({"max_staleness_ms": max_staleness_ms})
                    header = frames.pack_header(frames.READ_ONLY | frames.OPTIONS, key_slot("key"))
                    stale.socket.send_multipart([header, options + codec.encode_commands([("GET", "key")])])
                    return stale.receive()[1]

                reading = {"flags": frames.READ_ONLY, "slot": key_slot("key")}
                assert plain.ask(["GET", "key"], **reading) == [b"1"]
                own_etcd.kill()
                found.kill_host(standby)
                wait_until(lambda: not has_lease(primary), SETTLE_S, "the end of the lease")
                assert type(plain.ask(["GET", "key"], **reading)) is Unavailable
                assert type(plain.ask(["DBSIZE"], **reading)) is Unavailable
                assert plain.ask(["PING"], **reading) == ["PONG"]
                assert read_stale(600_000) == [b"1"]
                wait_until(lambda: type(read_stale(1)) is TooStale, SETTLE_S, "a refused read")
