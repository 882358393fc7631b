"""The commands that move slots, on real nodes. They include the examples of the operations page."""

import json
import os
import shlex
import signal
import sys
from pathlib import Path

import pytest

import shmcache
from shmcache._engine import key_slot
from shmcache.cli.cluster.move_runs import MoveRun
from shmcache.cli.common import reply
from shmcache.cli.moving import cluster_reading
from shmcache.observation.cluster_status import read_status
from shmcache.protocol.wire.slot_owners import text_of
from tests.cluster.test_move_transfer import stored_keys
from tests.procedures import data
from tests.support import preloaded
from tests.support.instance import wait_until
from tests.support.markdown import shell_lines
from tests.support.replica_set import SETTLE_S
from tests.support.sharded import sharded_cluster
from tests.support.words import environment, in_process, refused

pytestmark = pytest.mark.slow

PAGE = Path(__file__).resolve().parents[2] / "docs/operations/cluster.md"
KEYS = {b"key%d" % number: b"%d" % number for number in range(300)}
LIBRARY = "#!lua name=lib\nredis.register_function('answer', function() return 42 end)"


@pytest.fixture(scope="module")
def cluster(etcd):
    with sharded_cluster(etcd, ((1,), (1,)), initial=1, failover_after="20s") as found:
        with shmcache.connect(found.sets["s0"].primary().url, timeout=30) as client:
            client.mset(KEYS)
            client.function_load(LIBRARY)
        yield found


@pytest.fixture
def node(cluster):
    return cluster.sets["s0"].primary()


@pytest.fixture
def run(capsys, node):
    return lambda *words: in_process(capsys, "cluster", *words, "--name", node.name, "--timeout", 30)


@pytest.fixture
def grown(cluster, run):
    assert run("add-set", "s1").returncode == 0
    cluster.await_moves()
    return cluster


def printed(done):
    assert done.returncode == 0, done
    return json.loads(done.stdout)


@pytest.mark.timeout(180)
def test_the_page_grows_rebalances_and_shrinks(cluster, node, run, capsys):
    assert b"add-set s1" in run("rebalance").stderr
    assert printed(run("add-set", "s1", "--plan", "--json"))["slots"] == {"s0": 8192, "s1": 8192}
    assert cluster.registry().owners.sets == ["s0"]
    lines = [line for line in shell_lines(PAGE) if line.startswith("shmcache cluster")]
    first = lines.index("shmcache cluster add-set s3")
    steps = zip(lines[first : first + 5], (8192, 10923, None, 8192, None), strict=True)
    expected = data.fill(node)
    for line, count in steps:
        found = printed(run(*shlex.split(line.replace("s3", "s1"))[2:], "--json"))
        assert found["moves"], line
        assert count is None or abs(found["slots"]["s1"] - count) <= 1
        cluster.await_moves()
        assert data.state(node) == expected
        with shmcache.connect(node.url, timeout=30) as client:
            assert client.mget(list(KEYS)) == list(KEYS.values())
            assert client.fcall("answer", 1, b"key1") == client.fcall("answer", 1, b"key2") == 42
    assert found["slots"] == {"s0": 16384}
    with shmcache.connect(node.url, timeout=30) as client:
        client.delete(*(key for _, key in expected if key not in KEYS))
    assert printed(in_process(capsys, "stats", node.name, "--json"))["cluster_total"]["keys"] == len(KEYS)
    assert {"slots_gained", "slots_lost"} <= {event["kind"] for event in read_status(node.name)["events"]}


@pytest.mark.timeout(180)
def test_ctrl_c_cancels_and_a_repeated_command_continues(grown, node, run, monkeypatch):
    def interrupt(_):
        raise KeyboardInterrupt

    ranges = text_of(grown.owners.mask("s1")).partition(",")[0]
    expected = data.state(node)
    with monkeypatch.context() as patch:
        patch.setattr(MoveRun, "wait", interrupt)
        done = run("move-slots", ranges, "--to", "s0", "--json")
    assert (done.returncode, b"are cancelled" in done.stderr) == (130, True)
    registry = grown.registry()
    assert not registry.moves.queue
    assert json.loads(done.stdout)["slots"]["s0"] == registry.owners.count("s0")
    assert printed(run("move-slots", ranges, "--to", "s0", "--json"))["slots"]["s0"] > 8192
    grown.await_moves()
    assert data.state(node) == expected


@pytest.mark.timeout(180)
def test_an_export_or_a_scan_fails_if_slots_move(grown, node, capsys, monkeypatch, tmp_path):
    def after_a_move(function, target):
        targets = [target]

        def wrapped(*arguments, **options):
            if targets:
                grown.move("0-999", targets.pop())
            return function(*arguments, **options)

        return wrapped

    file = tmp_path / "all"
    monkeypatch.setattr(cluster_reading, "_scanned", after_a_move(cluster_reading._scanned, "s1"))
    refused(in_process(capsys, "snapshot", "export", file, node.name), "slots have moved")
    assert printed(in_process(capsys, "snapshot", "export", file, node.name, "--json"))["keys"] == len(KEYS)
    monkeypatch.setattr(reply, "write", after_a_move(reply.write, "s0"))
    done = in_process(capsys, "scan", "--count", 10, "--url", node.url)
    assert (done.returncode, b"slots have moved" in done.stderr) == (1, True)
    assert sorted(in_process(capsys, "scan", "--url", node.url).stdout.split()) == sorted(KEYS)


@pytest.mark.timeout(300)
def test_a_killed_drain_is_repeated_and_the_nodes_are_forgotten(grown, node, run):
    expected = data.state(node)
    version = grown.registry().moves.version
    command = [sys.executable, "-m", "shmcache.cli", "cluster", "drain", "s1", "--name", node.name]
    with preloaded.Popen([*command, "--timeout=30"], env=environment()) as process:
        wait_until(lambda: grown.registry().moves.version > version, SETTLE_S, "a queued move")
        process.send_signal(signal.SIGKILL)
    assert b"set s1 is removed: stop s1a" in run("drain", "s1").stdout
    grown.await_moves()
    grown.sets["s1"].kill_host(grown.sets["s1"].primary())
    assert run("forget", "s1a").returncode == 0
    assert data.state(node) == expected
    status = json.loads(run("status", "--json").stdout)
    assert ([one["name"] for one in status["sets"]], status["warnings"]) == (["s0"], [])
    # As in regenerated Kubernetes manifests.
    grown.sets["s1"].nodes["s1a"].options["initial_sets"] = "s0,s1"
    grown.sets["s1"].start()
    grown.sets["s1"].primary()
    assert printed(run("add-set", "s1", "--json"))["slots"]["s1"] == 8192


@pytest.mark.timeout(300)
def test_a_target_without_memory_is_refused_and_nothing_is_lost(etcd, capsys):
    options = {"failover_after": "20s", "memory": "16MB", "policy": "noeviction"}
    with sharded_cluster(etcd, ((1,), (1,)), **options) as cluster:
        node, values = cluster.sets["s0"].primary(), {f"key{number}": bytes(10_000) for number in range(2000)}
        words = "cluster", "drain", "s1", "--name", node.name, "--timeout", 30
        with shmcache.connect(node.url, timeout=30) as client:
            assert all(client.set(key, value) for key, value in values.items())
            refused(in_process(capsys, *words), "set s0 has", "--ignore-memory")
            done = in_process(capsys, *words, "--ignore-memory")
            assert (done.returncode, b"memory" in done.stderr, b"0 of 8192" in done.stderr) == (
                1,
                True,
                True,
            ), done
            assert client.exists(*values) == len(values)
        assert b"from s1 to s0: failed" in in_process(capsys, "cluster", "status", *words[3:]).stdout
        wait_until(lambda: read_status(node.name)["last_move_failure"], SETTLE_S, "the event")
        assert any("too little memory" in move.error for move in cluster.registry().moves.failed)
        # The target orders the drop of its partial copy after the move has left the queue.
        own = sum(cluster.owners.by_slot[key_slot(key)] == "s0" for key in values)
        wait_until(lambda: stored_keys(node) == own, SETTLE_S, "the drop")


@pytest.mark.timeout(300)
def test_full_sets_evict_for_moves_and_the_command_says_how_much(etcd, capsys):
    # Moving memory between shards also evicts, possibly before or after the time that the command counts.
    options = {"failover_after": "20s", "memory": "8MB", "policy": "allkeys-lru", "fixed_shares": True}
    with sharded_cluster(etcd, ((1,), (2,)), **options) as cluster:
        node = cluster.sets["s0"].primary()

        def run(*words):
            return in_process(capsys, "cluster", *words, "--name", node.name, "--timeout", 30)

        with shmcache.connect(node.url, timeout=30) as client:
            assert all(client.set(f"key{number}", bytes(5000)) for number in range(4000))
            before = client.dbsize()
            assert b"set s1 would evict about" in run("move-slots", "0-4095", "--to", "s1", "--plan").stdout
            evictions = printed(run("move-slots", "0-4095", "--to", "s1", "--json"))["evictions"]
            assert evictions["s1"]["estimated_bytes"] > 1 << 20
            assert 200 < evictions["s1"]["keys"] == before - client.dbsize()
            # One move of all these keys would leave s0 nothing to evict.
            done = run("drain", "s1")
            assert done.returncode == 0, done
            assert b"set s0 will evict about" in done.stderr and b"set s0 evicted" in done.stdout
            assert client.dbsize() > before // 3


@pytest.mark.timeout(300)
def test_a_shard_that_has_lent_its_memory_borrows_for_a_move(etcd, capsys):
    """One slot fills the target, so its other shard has the smallest limit, and nothing to evict."""
    options = {"failover_after": "20s", "memory": "16MB", "policy": "allkeys-lru"}
    with sharded_cluster(etcd, ((1,), (2,)), **options) as cluster:
        node, target = (one.primary() for one in cluster.sets.values())
        tags = [f"{{{number}}}" for number in range(100)]
        table, sets = target.snapshot().table, cluster.owners.by_slot
        places = {(sets[key_slot(tag)], table.shard_of(key_slot(tag))): tag for tag in tags}
        hot, moving = places["s1", 0], places["s0", 1]
        values = {f"{moving}{number}": os.urandom(10_000) for number in range(900)}
        with shmcache.connect(node.url, timeout=30) as client:
            assert all(client.set(key, value) for key, value in values.items())
            assert client.set(hot, bytes(13 << 20))
            assert all(client.set(f"{hot}{number}", bytes(50_000)) for number in range(400))
            words = "move-slots", key_slot(moving), "--to", "s1", "--name", node.name, "--timeout", 60
            done = in_process(capsys, "cluster", *words)
            assert done.returncode == 0, done
            assert client.mget(list(values)) == list(values.values())


@pytest.mark.timeout(300)
def test_a_set_is_added_with_curve_keys(etcd, capsys, tmp_path):
    assert in_process(capsys, "keys", "generate", "node", "--folder", tmp_path).returncode == 0
    private, public = str(tmp_path / "node.key"), str(tmp_path / "node.pub")
    keys = {"curve": "on", "server_key": private, "peer_keys": public, "authorized": str(tmp_path)}
    with sharded_cluster(etcd, ((1,), (1,)), initial=1, failover_after="20s", **keys) as cluster:
        old, new = (one.primary() for one in cluster.sets.values())
        with shmcache.connect(old.url, timeout=30) as client:
            client.function_load(LIBRARY)
        reach = "--cluster", cluster.name, "--etcd", etcd.option, "--client-key", private, "--timeout", 30
        assert (
            printed(in_process(capsys, "cluster", "add-set", "s1", "--json", *reach))["moved_slots"] == 8192
        )
        with shmcache.connect(f"{new.url}?direct=true", timeout=30) as client:
            assert client.fcall("answer", 0) == 42
