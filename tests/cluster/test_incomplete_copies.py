"""The intermediate state of a full sync reaches no disk or backup, and never replaces complete data."""

import os
import signal
import sys

import pytest

import shmcache
from cli.cluster.handover import leave
from cli.moving.reading import FolderSource
from cli.replication import relay_call
from shmcache.errors import ConfigError
from shmcache.protocol.shm.persistence import PersistenceRegion, State
from shmcache.protocol.shm.replication import ReplicationRegion
from tests.cluster.simulation import settled
from tests.persistence.calls import keeper_call
from tests.replication.pairs import primary, wait_caught_up, wait_equal
from tests.support import preloaded
from tests.support.instance import running_instance, wait_until
from tests.support.replica_set import SETTLE_S, agent_call, memory_of, replica_set
from tests.support.signals import suspend

KEYS = 40_000


def fill(instance):
    with shmcache.connect(instance.url, timeout=SETTLE_S) as client:
        for first in range(0, KEYS, 2_000):
            client.mset({f"k{number}": bytes(500) for number in range(first, first + 2_000)})


def size(instance):
    with shmcache.connect(f"{instance.url}?direct=true", timeout=SETTLE_S) as client:
        return client.dbsize()


def is_syncing(instance):
    region = ReplicationRegion.open(instance.name)
    identity = region.identity()
    region.close()
    return identity.syncing


def stall_sync(source, target, begin, keys_max=KEYS):
    """Stop the source's relay while the target has a part of the keys and the newest write.

    This races with the sync, and an agent replaces a stopped relay after 5 s, so its tests run alone.
    """
    relay, router = source.child_pid("relay"), source.router_pid()
    # A replica asks the router for the relay's address.
    suspend(router)
    try:
        begin()
        suspend(relay)
    finally:
        os.kill(router, signal.SIGCONT)
    with (
        shmcache.connect(f"{source.url}?direct=true", timeout=SETTLE_S) as writer,
        shmcache.connect(f"{target.url}?direct=true", timeout=SETTLE_S) as reader,
    ):

        def is_partial():
            os.kill(relay, signal.SIGCONT)
            os.sched_yield()
            os.kill(relay, signal.SIGSTOP)
            if is_syncing(target) and reader.dbsize() > 1_000:
                writer.set("during", 1, nx=True)
            return reader.get("during")

        # It must not finish the sync while this process waits for a core.
        os.setpriority(os.PRIO_PROCESS, relay, 19)
        # The relay runs only during a poll, so longer pauses would starve it.
        wait_until(is_partial, SETTLE_S, "a part of the keys", pause_s_max=0.005)
    assert is_syncing(target)
    assert size(target) < keys_max
    return relay


def command(instance, *words):
    line = [sys.executable, "-m", "shmcache.cli", *words]
    environment = os.environ | {"SHMCACHE_RUNTIME_DIR": str(instance.folder)}
    return preloaded.run(line, capture_output=True, text=True, timeout=SETTLE_S, env=environment)


def keys_on_disk(folder):
    return {record.key for record in FolderSource(folder)}


@pytest.mark.alone
@pytest.mark.parametrize("ending", ["reboot", "graceful stop"])
def test_a_node_that_was_syncing_does_not_win_after_a_restart_of_all(etcd, ending):
    with replica_set(etcd, (1, 1), starts=False, aof="always") as nodes:
        for node in nodes.nodes.values():
            node.options["data_dir"] = node.folder / "data"
        a, b = nodes.nodes.values()
        b.start()
        fill(b)
        stall_sync(b, a, a.start)
        if ending == "reboot":
            nodes.kill_host(a)
        else:
            assert a.stop() == 0
        nodes.kill_host(b)
        assert len(keys_on_disk(a.folder / "data")) == 0
        nodes.start()
        assert size(nodes.primary()) == KEYS + 1


@pytest.mark.alone
@pytest.mark.parametrize("has_files", [True, False])
def test_an_election_during_a_sync_takes_the_last_complete_state(etcd, has_files):
    with replica_set(etcd, (1, 2), starts=False, **{"aof": "always"} if has_files else {}) as nodes:
        for node in nodes.nodes.values() if has_files else ():
            node.options["data_dir"] = node.folder / "data"
        b, a = nodes.nodes.values()
        nodes.start(b)
        nodes.start(a)
        fill(b)
        with shmcache.connect(b.url, timeout=SETTLE_S) as client:
            client.hset("large", mapping=dict.fromkeys(range(2_000), 1))
        wait_equal(a, b)
        if has_files:
            keeper_call(a, "save")
        nodes.kill_host(a)
        with shmcache.connect(b.url, timeout=SETTLE_S) as client:
            wait_until(lambda: not memory_of(b).state.has_standby, SETTLE_S)
            client.delete("large")
        stall_sync(b, a, a.start, keys_max=KEYS * 2)
        nodes.kill_host(b)
        b.options |= {"data_dir": b.folder / "new"} if has_files else {}
        b.start()
        elected = nodes.primary()
        assert size(elected) == (KEYS + 1) * has_files
        assert memory_of(elected).state.began_empty != has_files
        if has_files:
            with shmcache.connect(a.url, timeout=SETTLE_S) as client:
                assert (elected, client.hlen("large"), client.get("during")) == (a, 2_000, None)
            assert any(b"during" in keys_on_disk(saved) for saved in (a.folder / "data/aside").glob("[!.]*"))
            wait_equal(a, b)


@pytest.mark.slow
def test_a_primary_that_leaves_waits_for_a_full_sync_but_not_for_a_node_that_leaves_too(etcd):
    with replica_set(etcd, (1, 1), starts=False, failover_after="5s") as nodes:
        a, b = nodes.nodes.values()
        a.start()
        fill(a)
        # A replica asks the router for the relay's address.
        suspend(a.router_pid())
        try:
            b.start()
            wait_until(lambda: agent_call(a, "state")["has_staying_replica"], SETTLE_S, "a replica")
            with pytest.raises(ConfigError, match="still the primary after 1 s"):
                leave(a.name, 0.5, SETTLE_S, sync_wait_s=0.5)
            agent_call(b, "leave")
            wait_until(lambda: not agent_call(a, "state")["has_staying_replica"], SETTLE_S, "its leaving")
            with pytest.raises(ConfigError, match=r"still the primary after 0\.1 s"):
                leave(a.name, 0.1, SETTLE_S, sync_wait_s=SETTLE_S)
            agent_call(b, "stay")
        finally:
            os.kill(a.router_pid(), signal.SIGCONT)
        leave(a.name, 10, SETTLE_S, sync_wait_s=SETTLE_S)
        assert (nodes.primary(), size(b)) == (b, KEYS)


@pytest.mark.alone
def test_a_replica_keeps_its_previous_state_on_disk_until_it_has_the_new_one(tmp_path):
    folder = tmp_path / "data"
    with primary() as source, running_instance(data_dir=folder, aof="always") as target:
        fill(source)
        with shmcache.connect(target.url, timeout=SETTLE_S) as client:
            client.set("old", 1)
        begin = lambda: relay_call(target.name, "replicate", {"primary": source.tcp}, SETTLE_S, start=True)  # noqa: E731
        relay = stall_sync(source, target, begin)
        try:
            for words in (
                ["promote", target.name],
                ["snapshot", "save", target.name],
                ["snapshot", "export", str(tmp_path / "export"), target.name],
            ):
                refused = command(target, *words)
                assert refused.returncode
                assert "a full sync is in progress" in refused.stderr
            assert not (tmp_path / "export").exists()
            # A new keeper must not save the incomplete data either.
            keeper = target.child_pid("keeper")
            os.kill(keeper, signal.SIGKILL)
            wait_until(lambda: set(target.pids_of("keeper")) - {keeper}, SETTLE_S, "a new keeper")
            assert "a full sync is in progress" in command(target, "snapshot", "save", target.name).stderr
            assert keys_on_disk(folder) == {b"old"}
        finally:
            os.kill(relay, signal.SIGCONT)
        wait_caught_up(target, SETTLE_S)
        region = PersistenceRegion.open(target.name)
        wait_until(lambda: region.state == State.GOOD, SETTLE_S, "the append-only file restarts")
        region.close()
        assert target.stop() == 0
        found = keys_on_disk(folder)
        assert (len(found), b"old" in found) == (KEYS + 1, False)


@pytest.mark.slow
def test_a_node_that_has_lost_one_shard_does_not_win(etcd):
    with replica_set(etcd, (2, 2, 2), ephemeral=False, failover_after="3s") as nodes:
        first, second, third = nodes.settle()
        with shmcache.connect(first.url, timeout=SETTLE_S) as client:
            # The newest write is in shard 0.
            for key in ("a", "b"):
                client.set(key, 1)
        wait_equal(first, second, third, seconds=SETTLE_S)
        lost = [f"/dev/shm{node.snapshot().shards[1].data_name}" for node in (first, second)]
        for node in (second, first):
            suspend(node.child_pid("agent"))
        for node, path in zip((first, second), lost, strict=True):
            nodes.kill_processes(node)
            os.unlink(path)
        nodes.start()
        assert size(nodes.primary()) == 2


@pytest.mark.parametrize("seed", range(2))
def test_the_former_primary_wins_among_equal_stamps(seed):
    """A replica with the newest write may lack older writes of another shard."""
    world = settled(3, seed)
    world.kill(world.primary, 100)
    world.run(3_000)
    world.run_until_healthy(20_000)
    last, data = world.primary, world.primary.dump()
    assert last.name != "a"
    for node in list(world.nodes.values()):
        world.kill(node, 100)
        world.nodes[node.name].load(*data)
    world.pause_ms(20_000)
    assert [node.name for node in world.writers()] == [last.name]
