"""A client on the server's host whose monotonic clocks are behind or ahead, as in a restored container."""

import subprocess
import sys

import pytest

import shmcache
from shmcache.errors import CacheTimeout
from shmcache.protocol.shm import directory
from shmcache.protocol.shm.cluster import ClusterRegion, Memory, Pending, Word, boot_us
from shmcache.protocol.shm.names import cluster_name
from shmcache.protocol.shm.regions import unlink_region
from shmcache.protocol.wire.clocks import now_us
from shmcache.protocol.wire.membership import SetState
from tests.support.instance import running_instance
from tests.support.programs import program_or_skip, skip_for_lack

SHIFT_S = 40
TIMEOUT_S = 20
"""Below the shift, so that a deadline in the wrong clock has passed on arrival."""

CALLS = f"""
import asyncio, sys, shmcache, shmcache.aio
from shmcache.cli.common.connection import call_process

with shmcache.connect(sys.argv[1], timeout={TIMEOUT_S}) as client:
    assert [client.set("a", 1), client.set("a", 2), client.mset({{"a": 3, "b": 4}})] == [True] * 3
    assert client.with_options(ack=0).incr("a") == 4
    assert client.blpop("nothing", 0.01) is None
    assert client.publish("channel", "text") == 0

async def write():
    async with shmcache.aio.Client(sys.argv[1], timeout={TIMEOUT_S}) as client:
        assert await client.set("a", 5)

asyncio.run(write())
assert call_process(sys.argv[1].removeprefix("shm://"), "w0", "stats", timeout={TIMEOUT_S})
"""

DEADLINE_OF_NOW = """
import sys, time, shmcache
from shmcache.client.routing.exchange import Deadline, Request, Target
from shmcache.protocol.wire.frames import unpack_header

with shmcache.connect(sys.argv[1]) as client:
    client.open()
    step = Request(0, 0, 0, b"").sending(client._route, Deadline.after(0), Target("line:", (1, 1)))
    print(unpack_header(step.header).deadline_us)
"""


@pytest.fixture(scope="module")
def shifted():
    """Runs a Python program in a time namespace; returns its output."""
    unshare = program_or_skip("unshare")

    def command(seconds):
        return [unshare, "--time", f"--monotonic={seconds}", f"--boottime={seconds}", "--fork"]

    def run(seconds, program, *arguments):
        words = [*command(seconds), sys.executable, "-c", program, *map(str, arguments)]
        done = subprocess.run(words, capture_output=True, text=True, timeout=120, check=False)
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    if subprocess.run([*command(-SHIFT_S), "true"], check=False).returncode:
        skip_for_lack("root and Linux 5.6, for time namespaces")
    return run


@pytest.fixture(scope="module")
def instance():
    with running_instance(workers=2, channels=True) as found:
        yield found


def test_a_client_that_is_behind_can_write(shifted, instance):
    shifted(-SHIFT_S, CALLS, instance.url)


def test_a_client_that_is_ahead_sends_no_later_deadlines(shifted, instance):
    """The server would execute its requests after their timeout."""
    before_us = now_us()
    assert before_us <= int(shifted(SHIFT_S, DEADLINE_OF_NOW, instance.url)) <= now_us()


def test_the_error_names_the_cause_if_the_offsets_are_unknown(instance, monkeypatch):
    """The client is made to compute the deadlines of one that is behind, and cannot read /proc."""
    monkeypatch.setattr(directory.Directory, "clock_lead", lambda _: directory.Offsets(-SHIFT_S * 10**6))
    with shmcache.connect(instance.url, timeout=TIMEOUT_S) as client:
        for _ in range(2):
            with pytest.raises(CacheTimeout, match="time namespace"):
                client.set("a", 1)


@pytest.fixture
def region(instance):
    yield ClusterRegion.take(instance.name)
    unlink_region(cluster_name(instance.name))


OPEN = "import sys; from shmcache.protocol.shm.cluster import *; region = ClusterRegion.take(sys.argv[1]); "


def test_a_lease_is_judged_by_the_clock_of_the_server(shifted, instance, region):
    """`max_staleness` and `status` depend on it."""
    region.store_lease(1, boot_us() - 1_000_000)
    assert int(shifted(-SHIFT_S, OPEN + "print(region.lease_age_us())", instance.name)) >= 1_000_000
    region.store_lease(1, boot_us() + (SHIFT_S - 1) * 1_000_000)
    assert int(shifted(SHIFT_S, OPEN + "print(region.lease_left_us())", instance.name)) > 0


def test_a_node_that_restarts_in_another_namespace_drops_its_stored_times(shifted, instance, region):
    region.adopt_clock()
    region.store(Word.PROMISE_UNTIL_US, 7)
    region.store_memory(Memory(heartbeat_us=8, pending=Pending(SetState(), 9)))
    assert not region.adopt_clock()
    assert region.memory().heartbeat_us == 8
    assert shifted(SHIFT_S, OPEN + "print(region.adopt_clock())", instance.name) == "True"
    memory = region.memory()
    assert (region.word(Word.PROMISE_UNTIL_US), memory.heartbeat_us, memory.pending.sent_us) == (0, 0, 0)
