"""A cutover lets go of the source only when the target's disk has the copy."""

import os
import resource
import signal

import pytest

import shmcache
from shmcache.cli.common.folder import keeper_call
from shmcache.cli.following.saving import Primary
from tests.procedures import data
from tests.support.following import WAIT_S, address, importing, is_paused
from tests.support.instance import running_instance
from tests.support.signals import stopped, suspend

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(("transport", "aof"), [("name", "off"), ("tcp", "off"), ("name", "no")])
def test_a_snapshot_has_the_copy(source, tmp_path, transport, aof):
    source.client.mset({"a": 1, "b": 2})
    with (
        running_instance(data_dir=tmp_path, ephemeral=False, snapshot_every="1h", aof=aof) as instance,
        importing(address(source), getattr(instance, transport), "--cutover") as running,
    ):
        running.phase("open")
        before = keeper_call(instance.name, "status", timeout=WAIT_S)["made"]
        running.confirm()
        status = keeper_call(instance.name, "status", timeout=WAIT_S)
        assert status["made"] == before + 1 and status["last_snapshot"]["keys"] == 2


def test_the_source_is_paused_until_the_aof_is_synced(source, tmp_path):
    source.client.set("a", 1)
    with (
        running_instance(data_dir=tmp_path, ephemeral=False, aof="everysec") as instance,
        importing(address(source), instance.name, "--cutover") as running,
        shmcache.connect(instance.url, timeout=WAIT_S) as client,
    ):
        running.phase("open")
        before = keeper_call(instance.name, "status", timeout=WAIT_S)["made"]
        suspend(keeper := instance.child_pid("keeper"))
        try:
            client.set("b", 2)
            running.answer("yes")
            running.says("saving the target")
            assert is_paused(source)
        finally:
            os.kill(keeper, signal.SIGCONT)
        running.ends(0)
        assert client.waitaof(0, 0, 1) == [1, 0]
        assert keeper_call(instance.name, "status", timeout=WAIT_S)["made"] == before


@pytest.mark.parametrize("transport", ["url", "tcp"])
def test_a_snapshot_replaces_an_fsync_that_takes_too_long(tmp_path, monkeypatch, transport):
    # WAITAOF gives up after 0.1 s, while all other calls keep their long timeout.
    monkeypatch.setattr("shmcache.client.requests.shards.WAIT_MARGIN_MS", WAIT_S * 1000 - 100)
    with (
        running_instance(data_dir=tmp_path, ephemeral=False, aof="everysec") as instance,
        shmcache.connect(getattr(instance, transport), timeout=WAIT_S) as client,
    ):
        waitaof, expected = client.waitaof, {}

        def with_stalled_disk(_, *arguments):
            with stopped(instance.child_pid("keeper")):
                expected.update(data.fill(instance))
                return waitaof(*arguments)

        monkeypatch.setattr(type(client), "waitaof", with_stalled_disk)
        Primary(client, instance.name if transport == "url" else None).save(print)
        assert keeper_call(instance.name, "status", timeout=WAIT_S)["last_snapshot"]["keys"] == len(expected)
        assert instance.stop() == 0
        assert data.state(instance.start(cold=True)) == expected


def test_a_failed_save_leaves_the_cutover_unfinished(source, tmp_path):
    source.client.set("large", os.urandom(2 << 20))
    with running_instance(data_dir=tmp_path, ephemeral=False, snapshot_every="1h") as instance:
        with importing(address(source), instance.name, "--cutover") as running:
            running.phase("open")
            keeper = instance.child_pid("keeper")
            before = resource.prlimit(keeper, resource.RLIMIT_FSIZE)
            resource.prlimit(keeper, resource.RLIMIT_FSIZE, (1 << 20, before[1]))
            running.answer("yes")
            running.ends(1, "the target was not saved", "STAY PAUSED")
        assert is_paused(source)
        resource.prlimit(keeper, resource.RLIMIT_FSIZE, before)
        with importing(address(source), instance.name, "--cutover") as running:
            running.confirm()
        assert keeper_call(instance.name, "status", timeout=WAIT_S)["last_snapshot"]


@pytest.mark.parametrize("transport", ["name", "tcp"])
def test_a_target_without_persistence_gets_none(source, instance, transport):
    with importing(address(source), getattr(instance, transport), "--cutover") as running:
        running.confirm()
    assert not instance.pids_of("keeper")
