"""The default worker count and log size follow the memory; existing regions keep theirs."""

import sys
from pathlib import Path

import pytest

import shmcache
from shmcache.config import load
from shmcache.server.supervisor.plan import make_plan, worker_settings
from shmcache.server.supervisor.regions import list_objects
from tests.support.instance import instance_folder

MB = 1 << 20
ON_64_CORES = """
import os, runpy, sys
os.sched_getaffinity = lambda _: set(range(64))
from shmcache.server.supervisor import cgroups
cgroups.allowance = lambda: cgroups.Allowance(None, None)
sys.argv = sys.argv[4:]
runpy.run_module("shmcache.server", run_name="__main__")
"""


@pytest.mark.parametrize(
    ("options", "cores", "workers", "log_mb"),
    [
        ({}, 2, 2, 16),
        ({}, 64, 8, 16),
        ({"memory": "256MB"}, 64, 2, 16),
        ({"memory": "32MB"}, 64, 1, 8),
        ({"memory": "2MB"}, 64, 1, 1),
        ({"memory": "64GB"}, 64, 64, 16),
        ({"memory": "256MB", "workers": 64}, 2, 64, 1),
        ({"memory": "32MB", "log_size": "16MB"}, 64, 1, 16),
    ],
)
def test_defaults_of_a_new_instance(options, cores, workers, log_mb):
    config = load(options, environ={})
    plan = make_plan(config, set(range(cores)), Path("/tmp/x"), -1, 1)
    assert (plan.workers, worker_settings(config, plan, 0).log_bytes) == (workers, log_mb * MB)


@pytest.mark.slow
def test_existing_regions_keep_their_sizes_and_new_ones_follow_the_memory():
    def log_sizes():
        return [item.size_bytes // MB for item in list_objects(instance.name) if item.name.endswith(".log")]

    prefix = [sys.executable, "-c", ON_64_CORES]
    with instance_folder(
        prefix=prefix, workers=3, memory="24MB", log_size="5MB", ephemeral=False
    ) as instance:
        with shmcache.connect(instance.start().url, timeout=60) as client:
            client.mset({f"k{number}": number for number in range(100)})
        instance.stop()
        del instance.options["workers"], instance.options["log_size"]
        # So much more memory needs new regions.
        with shmcache.connect(instance.start(memory="256MB").url, timeout=60) as client:
            assert (client.dbsize(), log_sizes()) == (100, [5, 5, 5])
        instance.stop()
        with shmcache.connect(instance.start(cold=True).url, timeout=60) as client:
            assert log_sizes() == [16, 16]
            assert sum(item.allocated_bytes for item in list_objects(instance.name)) < 40 * MB
            assert client.set("large", bytes(20 * MB))
