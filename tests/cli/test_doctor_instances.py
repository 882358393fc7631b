"""The doctor on instances: limits from facts, and real troubles, which the history must show too."""

import contextlib
import json
import os
import resource
import shlex
import signal
import subprocess
import sys
from dataclasses import replace

import pytest

import shmcache
from shmcache.cli.doctor import checks, facts, instance_checks, instance_facts
from shmcache.cli.doctor.checks import MIB
from shmcache.cli.doctor.instance_checks import Demand, Process
from shmcache.errors import ShmcacheError
from shmcache.observation.history import read_history
from tests.support.instance import running_instance, wait_until
from tests.support.signals import suspend
from tests.support.small_disk import small_disk

UNIT = "shmcache@a\\x2db.service"


def found(instance, times_disk=False):
    return {check.name.removesuffix(f" of {instance.name}"): check for check in facts.all_checks(instance.name, times_disk)}


def paste(command):
    script = f'shmcache() {{ {shlex.quote(sys.executable)} -m shmcache.cli "$@"; }}; {command}'
    return subprocess.run(["sh", "-c", script], capture_output=True, text=True, timeout=120, check=False)


def await_events(instance, *kinds):
    wait_until(lambda: set(kinds) <= {event["kind"] for event in read_history(instance.name)["events"]}, 30, str(kinds))


def test_both_remedies_for_container_memory_are_enough():
    demand = Demand(800 * MIB, 60 * MIB, 2, 3)
    check = instance_checks.check_memory("x", demand, 1000 * MIB, 0, UNIT)
    assert (check.level, shlex.split(check.command)) == ("fail", ["systemctl", "set-property", UNIT, "MemoryMax=1028M"])
    assert (check.serve_option, check.container_option) == ("--memory 773MB", "--memory=1028m")
    assert instance_checks.check_memory("x", demand, 1028 * MIB, 0, "").level == "ok"
    assert instance_checks.check_memory("x", replace(demand, memory_bytes=773 * MIB), 1000 * MIB, 0, "").level == "ok"
    assert instance_checks.check_memory("x", demand, 1028 * MIB, MIB, "").level == "fail"
    assert not instance_checks.check_memory("x", demand, 100 * MIB, 0, "").serve_option
    assert instance_checks.check_memory("x", replace(demand, uses_reserve=True), 1100 * MIB, 0, "").level == "fail"


NEW, OLD = Process("worker 0", 1, 79, 100, "2", False), Process("hub", 2, 80, 100, "1", True)


@pytest.mark.parametrize(
    ("check", "level"),
    [
        (checks.check_room(100, 50, 80, 30), "ok"),
        (checks.check_room(100, 49, 80, 30), "warn"),
        (checks.check_room(100, 70, 101, 30), "fail"),
        (checks.check_defrag("[always] defer"), "warn"),
        (checks.check_defrag("always [defer]"), "ok"),
        (checks.check_huge_pages("[never]", None, is_needed=False), "ok"),
        (checks.check_synchronised(500, True), "ok"),
        (checks.check_synchronised(16_000_000, False), "warn"),
        (checks.check_synchronised(16_000_000, True), "fail"),
        (instance_checks.check_quota("x", 2, 2, 0, "", 4), "ok"),
        (instance_checks.check_quota("x", 8, 4, 1, "", 4), "ok"),
        (instance_checks.check_quota("x", 2, 2, 1, "", 4), "warn"),
        (instance_checks.check_quota("x", 2, 1.5, 0, "", 4), "warn"),
        (instance_checks.check_descriptors("x", [NEW]), "ok"),
        (instance_checks.check_descriptors("x", [NEW, OLD]), "warn"),
        (instance_checks.check_releases("x", [OLD, NEW]), "ok"),
        (instance_checks.check_releases("x", [OLD, NEW, OLD]), "warn"),
        (instance_checks.check_channels("x", [1 << 20] * 500, None), "ok"),
        (instance_checks.check_channels("x", [1 << 20] * 500, 400 << 20), "warn"),
        (instance_checks.check_cross_shard("x", 2, 50_000, 100_000), "ok"),
        (instance_checks.check_cross_shard("x", 64, 50_000, 100_000), "warn"),
        (instance_checks.check_swap("x", 4096, ""), "warn"),
        (instance_checks.check_heartbeats("x", [0.1, 9]), "warn"),
        (instance_checks.check_free_memory("x", [None, ("lookup", 7, 100)]), "ok"),
        (instance_checks.check_free_memory("x", [None, ("lookup", 7, 9000)]), "warn"),
        (instance_checks.check_file_system("x", "/d", "nfs4"), "warn"),
        (instance_checks.check_sync("x", "/d", "always", [1] * 99 + [50]), "ok"),
        (instance_checks.check_sync("x", "/d", "always", [1] * 98 + [50] * 2), "warn"),
        (instance_checks.check_sync("x", "/d", "everysec", [500]), "ok"),
        (instance_checks.check_sync("x", "/d", "everysec", [501]), "warn"),
    ],
)
def test_levels(check, level):
    assert (check.level, bool(check.advice)) == (level, level != "ok")


def test_the_engine_is_found_after_pip_replaced_it():
    line = "7f00-7f10 r--p 00000000 fe:00 {}    /opt/shmcache/lib/python3.13/site-packages/{}\n".format
    other = line(5, "msgpack/_cmsgpack.cpython-313-x86_64-linux-gnu.so")
    assert instance_facts.loaded_engine(other + line(7, "shmcache/_engine.abi3.so")) == ("7", False)
    assert instance_facts.loaded_engine(other + line(7, "~hmcache/_engine.abi3.so (deleted)")) == ("7", True)


def test_only_an_own_unit_is_named():
    assert instance_facts.unit_of(f"0::/system.slice/system-shmcache.slice/{UNIT}\n") == UNIT
    assert instance_facts.unit_of("0::/system.slice/cron.service\n") == ""


def test_page_tables_are_estimated_from_the_attached_clients(monkeypatch):
    monkeypatch.setattr(facts, "read_text", lambda _: None)
    with running_instance(memory="1GB") as instance, shmcache.connect(instance.url) as client:
        client.get("key")
        assert f"up to {-(-8192 // resource.getpagesize())} MB for 1 client" in found(instance)["page tables"].finding


@pytest.mark.slow
def test_few_descriptors_a_full_disk_and_their_remedies():
    with (
        small_disk(8 << 20) as disk,
        running_instance(data_dir=disk.folder / "it's $(a) b", aof="always", aof_segment_size="1MB") as instance,
        shmcache.connect(instance.url) as client,
    ):
        client.set("a", 1)
        told = json.loads(paste(f"shmcache doctor {instance.name} --disk --json").stdout)["checks"]
        assert {check["name"]: check["level"] for check in told}[f"disk of {instance.name}"] == "ok"
        assert any("p99" in check["finding"] for check in told)
        worker = instance.worker_pid()
        assert all(process.engine for process in instance_facts._processes(instance.pid))
        assert f"/dev/shm/shmcache.{instance.name}.0.data" in instance_facts.swapped_regions(worker, instance.name)

        limits = resource.prlimit(worker, resource.RLIMIT_NOFILE)
        resource.prlimit(worker, resource.RLIMIT_NOFILE, (len(os.listdir(f"/proc/{worker}/fd")) + 1, limits[1]))
        assert f"--pid {worker} " in found(instance)["descriptors"].command
        resource.prlimit(worker, resource.RLIMIT_NOFILE, limits)

        disk.fill()
        with pytest.raises(ShmcacheError):
            client.save()
        with contextlib.suppress(ShmcacheError):
            client.set("large", os.urandom(2 << 20))
        await_events(instance, "aof_full", "writes_refused", "snapshot_failed")
        full = found(instance, times_disk=True)
        assert [full[name].level for name in ("disk", "append-only file", "snapshots")] == ["fail", "fail", "warn"]
        assert "tmpfs" in full["data folder"].finding
        assert "No space" in full["disk access"].finding
        disk.free()
        await_events(instance, "aof_good", "writes_accepted")
        slow = instance_checks.check_sync(instance.name, "/d", "always", [50])
        large = instance_checks.check_memory(instance.name, Demand(64 * MIB, 0, 1, 0), 76 * MIB, 0, "")
        for check in (full["disk"], full["disk access"], full["snapshots"], slow, large):
            assert (done := paste(check.command)).returncode == 0, done.stderr
        mended = found(instance, times_disk=True)
        assert mended["snapshots"].level == "ok"
        assert "everysec" in mended["sync time"].finding
        limit = int(client.config_get("maxmemory")["maxmemory"])
        assert Demand(limit, 0, 1, 0).total_bytes <= 76 * MIB < Demand(limit + MIB, 0, 1, 0).total_bytes


@pytest.mark.slow
def test_a_stopped_replica_a_promotion_and_a_hung_worker():
    with running_instance(relay_listen="tcp://127.0.0.1:0") as primary, running_instance(replica_of=primary.tcp, worker_timeout=0) as replica:
        await_events(primary, "replica_back")
        assert found(primary)["replication"].level == "ok"
        replica.kill()
        await_events(primary, "replica_lost")
        wait_until(lambda: "silent" in found(primary)["replication"].finding, 30)
        replica.start()
        primary.stop()
        await_events(replica, "replica_behind")
        wait_until(lambda: found(replica)["replication"].level == "warn", 30)
        paste(f"shmcache promote {replica.name} && shmcache restart --name={replica.name} --rolling")
        await_events(replica, "promoted", "restart_begin", "restart_end")
        suspend(replica.worker_pid())
        try:
            await_events(replica, "worker_stalled")
            assert found(replica)["shards"].level == "warn"
        finally:
            os.kill(replica.worker_pid(), signal.SIGCONT)
        await_events(replica, "worker_resumed")
