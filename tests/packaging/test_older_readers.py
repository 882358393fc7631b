"""Readers of earlier releases have no lookup counters, so no memory goes back while one is attached."""

import contextlib
import subprocess
from collections.abc import Iterator

import pytest

import shmcache
from shmcache.cli.doctor import facts
from tests.engine.releasing import LARGE, releasing_shard
from tests.support.instance import running_instance, wait_until
from tests.support.releases import EARLY_RELEASES, release_python
from tests.support.wheels import BUILD_S_MAX

pytestmark = [pytest.mark.timeout(BUILD_S_MAX), pytest.mark.older_release]

ATTACH = """
import os, select, sys
from shmcache import _engine
data, hints = (os.open(path, os.O_RDWR) for path in sys.argv[1:3])
"""
READER = ATTACH + "reader = _engine.Reader([(data, hints)], bytes(2 * _engine.SLOT_COUNT))\n"
IDLE = "print(flush=True); sys.stdin.read()"
REPEAT = """
{0}; print(flush=True)
while not select.select([0], [], [], 0.01)[0]:
    {0}
"""


@contextlib.contextmanager
def running(release: str, program: str, *words: str) -> Iterator[subprocess.Popen[bytes]]:
    """From its first line of output until its input is closed."""
    command = [release_python(release), "-P", "-c", program, *words]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout.readline()
        yield process


@pytest.mark.parametrize("release", EARLY_RELEASES)
def test_an_idle_client_holds_the_memory_until_it_leaves(release: str):
    with releasing_shard() as shard:
        with running(release, READER + IDLE, *shard.paths) as old:
            shard.flush_and_shrink()
            assert (shard.released_bytes, shard.blocker) == (0, ("older reader", old.pid))
        shard.await_release()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("release", "program"),
    [
        ("fa4f0f5", READER + "if os.fork(): os._exit(0)" + REPEAT.format("reader.get('none')")),
        ("2663ed6", ATTACH + "observer = _engine.Sampler(data, hints)" + REPEAT.format("observer.draws()")),
    ],
    ids=["orphan", "observer"],
)
def test_a_reader_without_a_place_shows_by_its_activity(release: str, program: str):
    with releasing_shard() as shard:
        with running(release, program, *shard.paths) as old:
            if release == "fa4f0f5":
                old.wait()
            assert shard.regions.reader().get("none") is None
            shard.flush_and_shrink()
            assert (shard.released_bytes, shard.blocker) == (0, ("older reader", 0))
        shard.await_release()


@pytest.mark.slow
def test_doctor_names_the_client():
    program = "import sys, shmcache; client = shmcache.connect(sys.argv[1]); client.get('key');" + IDLE

    def finding() -> str:
        return next(
            check.finding for check in facts.all_checks(instance.name, False) if "free memory" in check.name
        )

    with running_instance(workers=1, memory="64MB") as instance, shmcache.connect(instance.url) as client:
        with running(EARLY_RELEASES[0], program, instance.url) as old:
            client.mset(LARGE)
            client.flushall()
            client.config_set("maxmemory", "8mb")
            wait_until(lambda: f"process {old.pid} reads with an earlier release" in finding(), 60)
        wait_until(lambda: "no reader" in finding(), 60)
