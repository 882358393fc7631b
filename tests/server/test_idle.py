"""Workers without requests tick rarely, and still do their timed work."""

import contextlib
import time

import psutil
import pytest

import shmcache
from shmcache.limits import HEARTBEAT_MS
from shmcache.protocol.shm.replication import ReplicationRegion, Word
from shmcache.server.common.gather import read_regions
from tests.replication.pairs import primary, replica
from tests.support.instance import running_instance, wait_until

pytestmark = pytest.mark.slow
DORMANT_AFTER_S = 5
"""As in `owner/ticks.rs`."""


@pytest.mark.parametrize("options", [{}, {"aof": "everysec"}, {"aof": "always"}], ids=str)
def test_an_idle_worker_wakes_about_once_a_second(options, tmp_path):
    """A busy host only lowers the count. A key with a distant TTL does not raise it."""
    options = options and options | {"ephemeral": False, "data_dir": tmp_path}
    with running_instance(workers=4, **options) as instance, shmcache.connect(instance.url) as client:
        client.set("distant", 1, ex=3600)
        workers = [psutil.Process(instance.worker_pid(shard)) for shard in range(4)]

        def is_dormant():
            began, before = time.monotonic(), [worker.num_ctx_switches().voluntary for worker in workers]
            time.sleep(3)
            wakeups = [
                worker.num_ctx_switches().voluntary - then
                for worker, then in zip(workers, before, strict=True)
            ]
            return max(wakeups) < 2 * (time.monotonic() - began)

        wait_until(is_dormant, 30)
        assert all(
            time.time() - shard["heartbeat_ms"] / 1000 < 5
            for shard in read_regions(instance.name, 4).headers.values()
        )


def test_an_idle_replica_wakes_for_heartbeats_only_and_stays_current():
    """Polling took 50, 20 and 20 wake-ups a second."""
    with (
        primary(channels=True) as one,
        replica(one, channels=True) as two,
        contextlib.closing(ReplicationRegion.open(two.name)) as region,
    ):
        processes = {
            " ".join(p.cmdline()).split(": ")[1].split()[0]: p for p in map(psutil.Process, two.child_pids())
        }
        limits = {processes["relay"]: 30, processes["hub"]: 10, processes["router"]: 10}

        def sleeps():
            began, before = time.monotonic(), {p: p.num_ctx_switches().voluntary for p in limits}
            time.sleep(2)
            seconds = time.monotonic() - began
            return all(p.num_ctx_switches().voluntary - before[p] < limits[p] * seconds for p in limits)

        wait_until(sleeps, 30)
        wait_until(lambda: time.time() * 1000 - region.word(Word.CURRENT_AS_OF_MS) < HEARTBEAT_MS / 2, 30)


def test_a_dormant_worker_expires_keys_and_satisfies_the_shortest_watchdog():
    with running_instance(worker_timeout="1s") as instance, shmcache.connect(instance.url) as client:
        pid = instance.worker_pid()
        client.set("key", 1, ex=DORMANT_AFTER_S + 4)
        wait_until(lambda: read_regions(instance.name, 1).total("expired") == 1, 30)
        assert instance.worker_pid() == pid
