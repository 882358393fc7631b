"""Real nodes whose etcd, disk or ports fail: the set goes on, and every tool names the cause."""

import contextlib
import json
import subprocess

import pytest

import shmcache
from shmcache.cli.cluster.probes import check_ready
from shmcache.cli.doctor.cluster_facts import node_checks
from shmcache.errors import ConfigError, OutOfMemory, ShmcacheError
from shmcache.observation.cluster_status import read_status
from shmcache.protocol.connections import curve
from tests.cluster.redis_port import RESP, Raw
from tests.procedures import data
from tests.support.etcd import etcd_cluster
from tests.support.instance import wait_until
from tests.support.replica_set import SETTLE_S, agent_call, has_lease, memory_of, replica_set
from tests.support.signals import stopped
from tests.support.small_disk import small_disk
from tests.support.words import in_process


@pytest.fixture
def status(capsys):
    def run(*words, timeout=20):
        done = in_process(capsys, "cluster", "status", "--json", *words, "--timeout", timeout)
        found = json.loads(done.stdout)
        return found | found["sets"][0] | {"code": done.returncode}

    return run


def writes(node):
    with (
        contextlib.suppress(ShmcacheError),
        shmcache.connect(f"{node.url}?direct=true", timeout=2) as client,
    ):
        return client.set("key", bytes(10_000))
    return False


def failures(node):
    checks = node_checks(node.name, read_status(node.name))
    return " ".join(check.finding for check in checks if check.level == "fail")


def quorum(node):
    with Raw(node.resp_port) as wire:
        return wire.ask("SENTINEL CKQUORUM s0")


def fill_etcd(etcd):
    with contextlib.closing(etcd.client("/filler/")) as client, pytest.raises(ShmcacheError, match="NOSPACE"):
        for number in range(1_000):
            client.swap({}, {str(number): "x" * 200_000}, SETTLE_S)


def etcdctl(etcd, *words):
    command = ["etcdctl", f"--endpoints={etcd.option}", "--command-timeout=60s", *words]
    return subprocess.run(command, check=True, capture_output=True, text=True).stdout


@pytest.mark.slow
def test_a_full_etcd_is_reported_and_stops_no_writes(status):
    with etcd_cluster(words=["--quota-backend-bytes=2000000"]) as etcd:
        etcd.wait_ready()
        with replica_set(etcd, (1, 1), failover_after="3s", **RESP) as nodes:
            primary, standby = nodes.settle()
            expected = data.fill(primary)
            fill_etcd(etcd)
            # Usually before the agent knows of the alarm, so that its put is refused.
            with contextlib.suppress(ShmcacheError):
                agent_call(primary, "hand_over")
            for node in (primary, standby):
                wait_until(lambda node=node: "NOSPACE" in memory_of(node).etcd_error, SETTLE_S)
            with stopped(standby.child_pid("agent")):
                wait_until(lambda: not has_lease(primary), SETTLE_S)
            wait_until(lambda: writes(primary), SETTLE_S)
            found = status("--name", primary.name)
            assert (found["code"], found["health"], found["etcd"]["alarms"]) == (
                3,
                "no_failover",
                ["NOSPACE"],
            )
            assert "NOSPACE" in failures(standby)
            assert "NOSPACE" in quorum(standby)
            revision = json.loads(etcdctl(etcd, "del", "--prefix", "/filler/", "-w", "json"))["header"][
                "revision"
            ]
            for words in (["compact", "--physical", str(revision)], ["defrag"], ["alarm", "disarm"]):
                etcdctl(etcd, *words)
            wait_until(lambda: status("--name", primary.name)["code"] == 0, SETTLE_S)
            assert data.state(nodes.primary()).items() >= expected.items()


@pytest.mark.slow
def test_a_primary_with_a_full_disk_hands_over_and_is_not_the_standby(etcd, status):
    with (
        small_disk() as first,
        small_disk() as second,
        replica_set(etcd, (1, 1), starts=False, aof="everysec", failover_after="3s", **RESP) as nodes,
    ):
        a, b = nodes.nodes.values()
        a.start(data_dir=first.folder / "data")
        b.start(data_dir=second.folder / "data")
        assert nodes.settle() == [a, b]
        first.fill()
        wait_until(lambda: not writes(a) or has_lease(b), SETTLE_S, "the disk is full")
        assert nodes.primary(other_than=a) is b
        wait_until(lambda: writes(b) and not memory_of(b).state.has_standby, SETTLE_S)
        assert memory_of(b).state.is_planned
        found = status("--name", b.name)
        assert found["code"] == 3
        assert "the disk of the append-only file is full" in " ".join(found["nodes"][0]["problems"])
        second.fill()
        wait_until(lambda: not writes(b) and memory_of(b).write_error, SETTLE_S)
        found = status("--name", a.name)
        assert (found["code"], found["health"]) == (1, "no_writes")
        for text in (found["cause"], failures(a), failures(b)):
            assert "is full" in text
        for node in (a, b):
            with pytest.raises(ConfigError, match="is full"):
                check_ready(node.name, SETTLE_S)
        first.free()
        second.free()
        wait_until(lambda: status("--name", a.name)["code"] == 0, SETTLE_S)
        assert writes(nodes.primary())


@pytest.mark.slow
def test_a_primary_whose_disk_hangs_hands_over(etcd):
    with replica_set(etcd, (1, 1), starts=False, aof="always", failover_after="3s") as nodes:
        for node in nodes.nodes.values():
            node.options["data_dir"] = node.folder / "data"
        nodes.start()
        primary, standby = nodes.settle()
        with stopped(primary.child_pid("keeper")):
            assert not writes(primary)
            assert nodes.primary(other_than=primary) is standby
            wait_until(lambda: writes(standby), SETTLE_S)
            assert "has not been synced" in memory_of(primary).write_error


def test_status_warns_of_a_primary_that_refuses_writes_with_oom(etcd, status):
    with replica_set(etcd, (1,), memory="4MB", policy="noeviction") as nodes:
        node = nodes.primary()
        assert status("--name", node.name)["warnings"] == []

        def warnings():
            with shmcache.connect(node.url) as client, pytest.raises(OutOfMemory):
                for number in range(100):
                    client.set(f"key{number}", bytes(100_000), nx=True)
            return status("--name", node.name)["warnings"]

        wait_until(warnings, SETTLE_S)
        assert "refuses writes with OOM" in warnings()[0]


@pytest.mark.slow
def test_no_tool_says_ok_while_writes_fail(etcd, status, tmp_path):
    secret, public = curve.generate(tmp_path, "node")
    keys = {"curve": "on", "server_key": secret, "authorized": public.parent, "peer_keys": public}
    with replica_set(etcd, (1, 1), failover_after="8s", ack=1, worker_timeout="60s", **keys, **RESP) as nodes:
        primary, standby = nodes.settle()
        assert status("--name", standby.name)["code"] == 0
        stranger, _ = curve.generate(tmp_path / "other", "stranger")
        found = status("--cluster", nodes.name, "--etcd", etcd.option, "--client-key", stranger, timeout=2)
        assert (found["code"], found["health"], found["warnings"]) == (2, "unknown", [])
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("SHMCACHE_CURVE", "on")
            found = status("--cluster", nodes.name, "--etcd", etcd.option)
        assert (found["code"], found["warnings"]) == (2, [])
        assert "--client-key" in found["cause"]
        with stopped(primary.worker_pid()):
            assert "no worker answers for shard(s) 0" in status("--name", standby.name)["cause"]
        with stopped(primary.router_pid()):
            found = status("--name", standby.name, timeout=2)
            assert (found["code"], found["health"]) == (1, "no_writes")
            with pytest.raises(ConfigError, match="router does not answer"):
                check_ready(primary.name, 2)
        with stopped(primary.child_pid("agent")):
            assert "The primary does not answer" in quorum(standby)
        assert standby.stop() == 0
        wait_until(lambda: "needs a standby" in memory_of(primary).write_error, SETTLE_S)
        assert status("--name", primary.name)["code"] == 1
