"""What processes read from shared memory instead of asking the workers."""

import json
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pytest
import redis

import shmcache
from shmcache.protocol.commands import slot_of_key
from shmcache.protocol.shm.persistence import PersistenceRegion, Row
from shmcache.protocol.wire import control
from shmcache.server.common.gather import Gatherer
from tests.support.instance import running_instance, wait_until
from tests.support.signals import stopped

KEYS = [f"key{number}" for number in range(30)]


@pytest.fixture(scope="module")
def instance(tmp_path_factory):
    folder = str(tmp_path_factory.mktemp("data"))
    with running_instance(workers=3, resp="127.0.0.1:0", aof="always", data_dir=folder) as found:
        yield found


@pytest.fixture
def port(instance):
    with redis.Redis(port=instance.resp_port, socket_timeout=30) as found:
        found.flushall()
        yield found


def stats(instance):
    return [control.call(shard.endpoints[0], "stats", {}, 30) for shard in instance.snapshot().shards]


def test_info_needs_no_worker_and_shows_the_last_write(instance, port):
    instance.wait_healed(1, instance.kill_worker(1))
    port.mset(dict.fromkeys(KEYS, "value"))
    stats(instance)
    port.eval("return redis.call('GET', KEYS[1])", 1, "missing")
    port.set(
        "last",
        port.get(KEYS[0]),
    )
    with ExitStack() as frozen:
        for shard in range(3):
            frozen.enter_context(stopped(instance.worker_pid(shard)))
        info = port.info()
    assert (info["db0"]["keys"], info["db0"]["expires"], info["number_of_cached_scripts"]) == (31, 0, 1)
    names = {
        "used_memory_dataset": "heap_used_bytes",
        "keyspace_hits": "hits",
        "keyspace_misses": "misses",
        "maxmemory": "share_bytes",
    }
    for field, name in names.items():
        assert info[field] == sum(shard[name] for shard in stats(instance)) > 0, field


def test_a_scrape_counts_the_same_clients_as_a_worker(instance):
    with shmcache.connect(instance.url) as client, closing(Gatherer(instance.name, "", None)) as gatherer:
        client.get("key")
        assert gatherer.figures().shards[2]["clients"] == stats(instance)[2]["clients"] > 0


def test_a_reply_waits_for_a_part_that_lies_only_in_another_log(instance, port):
    table, region = instance.snapshot().table, PersistenceRegion.open(instance.name)
    keys = {table.shard_of(slot_of_key(key)): key for key in KEYS}
    with closing(Gatherer(instance.name, "", None)) as gatherer:
        keeper = wait_until(lambda: gatherer.figures().keeper)["process"]["pid"]
    with ThreadPoolExecutor(1) as pool:
        with stopped(keeper):
            reply = pool.submit(port.eval, "return redis.call('INCR', KEYS[2])", 2, keys[0], keys[2])
            wait_until(lambda: region.row(0, Row.WAITING))
            head = stats(instance)[2]["log_head"]
            assert not reply.done() and region.row(2, Row.DURABLE) < head
        assert reply.result() == 1
    assert region.row(2, Row.DURABLE) >= head and not region.row(0, Row.WAITING)


@pytest.mark.slow
def test_doctor_counts_cross_shard_commands_and_channels(instance, port):
    before = sum(shard["cross_commands"] for shard in stats(instance))
    port.mset(dict.fromkeys(KEYS, 1))
    port.mset({"{tag}1": 1, "{tag}2": 2})
    assert sum(shard["cross_commands"] for shard in stats(instance)) == before + 1
    report = json.loads(
        subprocess.run(
            [sys.executable, "-Pm", "shmcache.cli", "doctor", "--name", instance.name, "--json"],
            capture_output=True,
            check=False,
        ).stdout
    )
    findings = {check["name"].partition(" of ")[0]: check["finding"] for check in report["checks"]}
    assert float(findings["cross-shard commands"].split()[0]) > 0
    assert int(findings["channels"].split()[0]) >= 3
