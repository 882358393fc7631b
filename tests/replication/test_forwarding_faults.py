"""A forwarded write runs once and gets one reply, whatever happens between the replica and its primary."""

import contextlib

import pytest
import zmq

import shmcache
from shmcache._engine import SESSION_PREFIX
from shmcache.client.cancellation import may_still_start
from shmcache.errors import LimitExceeded, OutcomeUnknown
from tests.client.faults.proxy import BREAKS, REQUEST_BYTES_MIN, REQUEST_STEPS, Fault, Proxy
from tests.leases.callers import counted
from tests.replication.pairs import primary, replica
from tests.replication.test_forwarding import wait_forwarding
from tests.support.instance import wait_until
from tests.support.wire import Wire

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def proxied():
    with (
        primary(workers=1, message_size="2MB") as one,
        contextlib.closing(Proxy(one.tcp)) as proxy,
        replica(one, replica_of=proxy.url, workers=1, forward_writes=True) as two,
    ):
        wait_forwarding(two)
        yield one, proxy, two


def test_a_write_runs_once_through_a_broken_or_forgotten_connection(proxied):
    _, proxy, two = proxied
    faults = [Fault(step, action) for step in REQUEST_STEPS for action in BREAKS]
    faults.append(Fault("before reply", "forget"))
    key = "n" * REQUEST_BYTES_MIN
    with shmcache.connect(two.tcp, timeout=60) as remote, shmcache.connect(two.url, timeout=60) as local:
        for count, fault in enumerate(faults, 1):
            proxy.inject(fault)
            client = (remote, local)[count % 2]
            assert client.incr(key) == count, fault
            assert client.get(key) == b"%d" % count, fault
        assert proxy.injected == faults
        proxy.release()
        assert remote.incr(key) == len(faults) + 1


def test_a_write_over_the_limit_of_the_primary_is_refused(proxied):
    with shmcache.connect(proxied[2].tcp, timeout=30) as client:
        with pytest.raises(LimitExceeded, match="primary's limit"):
            client.set("large", bytes(3 << 20))
        assert client.set("large", bytes(1 << 20))


def check_a_dead_worker_is_reported(one, two):
    with zmq.Context() as context, context.socket(zmq.DEALER) as socket:
        socket.linger, socket.rcvtimeo, socket.routing_id = 0, 60_000, SESSION_PREFIX + bytes(16)
        socket.connect(two.tcp)
        session = Wire(socket)
        session.control("clock", open=True)
        assert session.ask(["SET", "lock", "holder"]) == ["OK"]
        session.send(["SET", "lock", "next", "NX", "WAIT", 60_000])
        wait_until(lambda: counted(one, "waiters"), what="the worker has the write")
        one.kill_worker()
        assert type(error := session.receive()[1]) is OutcomeUnknown
        assert not may_still_start(error)


def test_a_dead_worker_of_the_primary_is_reported(proxied):
    one, _, two = proxied
    generation = one.snapshot().shards[0].generation
    check_a_dead_worker_is_reported(one, two)
    one.wait_healed(0, generation)
