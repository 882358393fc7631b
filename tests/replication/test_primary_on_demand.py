"""Any instance that listens takes replicas. One that gets no data says so, and why, until it has some."""

import json
import sys
from pathlib import Path

import pytest
import redis

import shmcache
from cli.status import as_text, describe
from shmcache import config
from shmcache.errors import NotEnoughReplicas
from shmcache.protocol.shm.replication import ReplicationRegion
from shmcache.server.supervisor.plan import make_plan, relay_settings
from tests.replication.pairs import replica, role, status, wait_caught_up
from tests.support import preloaded
from tests.support.instance import RunningInstance, running_instance, wait_until


def shown(instance: RunningInstance) -> str:
    return as_text(describe(instance.name, 0.0))


@pytest.mark.slow
def test_a_primary_that_has_done_without_a_relay() -> None:
    """It begins to ship its log when somebody asks for it; the replica is ready, with the data."""
    with running_instance(workers=2) as one, shmcache.connect(one.url) as client:
        client.set("k", "v")
        assert one.child_pid("relay") == 0
        with replica(one) as two, shmcache.connect(two.url) as reader:
            assert reader.get("k") == b"v"
            client.set("k", "w")
            wait_until(lambda: reader.get("k") == b"w", 10)
            assert f"replica of {one.tcp}  following\n" in shown(two)


@pytest.mark.slow
def test_a_replica_without_data_is_not_ready() -> None:
    """The line of the start and `status` say what is wrong, until there are data."""
    with running_instance() as one:
        address = one.tcp
        with shmcache.connect(one.url) as client:
            client.set("k", "v")
        one.stop()
        with running_instance(replica_of=address) as two:
            assert "is not ready for reads" in two.ready_line
            assert address in two.ready_line.partition(": ")[0]
            wait_until(lambda: f"{address} does not answer" in shown(two), 10)
            assert "NOT READY" in shown(two)
            one.start()
            wait_caught_up(two)
            assert two.process is not None and two.process.stdout is not None
            assert " is ready: " in two.process.stdout.readline()
            assert "NOT READY" not in shown(two)


@pytest.mark.slow
def test_the_relays_own_port_is_recognised() -> None:
    with running_instance(relay_listen="tcp://127.0.0.1:0") as one:
        region = ReplicationRegion.open(one.name)
        identity = region.identity()
        region.close()
        with running_instance(replica_of=identity.relay_endpoint) as two:
            wait_until(lambda: "use the address of its --listen" in shown(two), 10)


@pytest.mark.slow
def test_min_replicas_of_redis() -> None:
    """CONFIG SET holds at once, for every client, for relays and workers that come later, and is read back."""
    with running_instance(resp="127.0.0.1:0") as one, redis.Redis(port=one.resp_port) as client, shmcache.connect(one.url) as local:
        assert client.config_get("min-replicas-*") == {"min-replicas-to-write": "0", "min-replicas-max-lag": "10"}
        client.config_set("min-replicas-max-lag", 7)
        client.config_set("min-replicas-to-write", 1)
        assert client.config_get("min-slaves-*") == {"min-slaves-to-write": "1", "min-slaves-max-lag": "7"}
        for attempt in ("at once", "after the relay", "after the worker"):
            with pytest.raises(redis.ResponseError, match="NOREPLICAS"):
                client.set("k", attempt)
            with pytest.raises(redis.ResponseError, match="NOREPLICAS"):
                client.eval("return redis.call('set', KEYS[1], 'x')", 1, "k")
            with pytest.raises(NotEnoughReplicas):
                local.set("k", attempt)
            assert client.get("k") is None
            if attempt == "at once":
                pid = one.child_pid("relay")
                preloaded.run(["kill", "-9", str(pid)], check=True)
                wait_until(lambda pid=pid: one.child_pid("relay") not in (0, pid), 20)
                wait_until(lambda: role(one) == "primary", 20)
            elif attempt == "after the relay":
                one.wait_healed(0, one.kill_worker())
        with replica(one):
            wait_until(lambda: status(one)["replicas"][0]["connected"], 10)
            assert client.set("k", "v")
        client.config_set("min-replicas-max-lag", 0)
        assert client.set("k", "none are needed")
        client.config_set("min-replicas-max-lag", 7)
        wait_until(lambda: not status(one)["replicas"][0]["connected"], 10)
        client.config_set("min-replicas-to-write", 0)
        assert client.set("k", "w")


@pytest.mark.parametrize(
    ("options", "address"),
    [
        ({"listen": "tcp://127.0.0.1:7400,tcp://0.0.0.0:7401"}, "tcp://0.0.0.0:0"),
        ({"listen": "tcp://127.0.0.1:7400,tcp://127.0.0.2:7400"}, "tcp://127.0.0.1:0"),
        ({"listen": "tcp://127.0.0.1:7400,tcp://0.0.0.0:7401", "replica_of": "tcp://127.0.0.1:1"}, "tcp://127.0.0.1:0"),
        ({"listen": "tcp://127.0.0.1:7400", "relay_listen": "tcp://127.0.0.1:7410"}, "tcp://127.0.0.1:7410"),
        ({}, ""),
    ],
)
def test_where_replicas_are_taken(options: dict[str, str], address: str) -> None:
    """A relay that nobody has configured is where other hosts can reach the instance, if they can."""
    loaded = config.load(options, environ={})
    plan = make_plan(loaded, {0}, Path("/tmp/x"), -1, 1)
    assert relay_settings(loaded, plan).relay_listen == address


def test_status_as_json() -> None:
    with running_instance() as one:
        found = preloaded.run([sys.executable, "-m", "shmcache.cli", "status", one.name, "--json"], capture_output=True, check=True)
        assert json.loads(found.stdout)["replication"] is None
