"""The server starts on hosts with many CPUs, and with each numeric option at its maximum."""

import os

import pytest
import redis
from annotated_types import Le

import shmcache
from shmcache.config import Config
from tests.support.instance import running_instance, wait_until
from tests.support.tiers import scaled

pytestmark = pytest.mark.slow
SERVED = {"listen": "tcp://127.0.0.1:0", "resp": "127.0.0.1:0"}
MAXIMA = {
    name: limit.le
    for group in Config.model_fields.values()
    for name, field in group.annotation.model_fields.items()
    for limit in field.metadata
    if isinstance(limit, Le)
}
OF_PROCESSES = ("workers", "resp_processes")
"""At their maxima they start more processes than a small host can run in time."""


def serves(instance):
    (endpoint,) = (one for one in instance.snapshot().router_endpoints if one.startswith("tcp:"))
    with shmcache.connect(endpoint, timeout=60) as client, redis.Redis(port=instance.resp_port) as other:
        return client.mset({"a": 1, "b": 2}) and other.mget("a", "b") == [b"1", b"2"]


def with_faked(folder, code):
    (folder / "sitecustomize.py").write_text(f"import os\n{code}\n")
    return {"PYTHONPATH": str(folder)}


@pytest.mark.parametrize("cpus", scaled([1_024], [64, 128, 256, 1_024]))
def test_the_defaults_serve_with_many_cpus(tmp_path, cpus):
    code = f"os.sched_getaffinity, os.cpu_count = lambda pid: set(range({cpus})), lambda: {cpus}"
    with running_instance(environment=with_faked(tmp_path, code), workers=0, memory="1GB", **SERVED) as one:
        assert len(one.snapshot().shards) == 8 and serves(one)


def test_all_options_serve_at_their_maxima(tmp_path):
    left_out = (*OF_PROCESSES, "min_replicas_to_write", "failover_after")
    options = {name: most for name, most in MAXIMA.items() if name not in left_out}
    assert options["router_threads"] == 64
    with running_instance(workers=1, data_dir=tmp_path, **SERVED, **options) as one:
        assert serves(one)


def test_a_pinned_worker_restarts_without_its_core(tmp_path):
    gone = tmp_path / "gone"
    code = (
        "pin = os.sched_setaffinity\n"
        f"is_gone = lambda: os.path.exists({str(gone)!r})\n"
        "os.sched_setaffinity = lambda pid, cores: pin(pid, {1023} if is_gone() else cores)"
    )
    with running_instance(environment=with_faked(tmp_path, code), workers=1, pin=True, **SERVED) as one:
        gone.touch()
        os.kill(one.snapshot().shards[0].owner_pid, 9)
        wait_until(lambda: "runs unpinned" in one.log())
        assert serves(one)
