"""`shmcache import` copies all primaries of a real Redis Cluster."""

import contextlib
import json

import pytest

import shmcache
from shmcache._engine import key_slot
from shmcache.cli.moving.redis_copy import RedisSource
from tests.support.instance import running_instance, wait_until
from tests.support.ports import free_port
from tests.support.real_redis import real_redis
from tests.support.words import in_process, refused

KEYS = {b"key%d" % number: b"%d" % number for number in range(300)}
HALF = 8192
LIBRARY = "#!lua name=one\nredis.register_function('one', function() return {} end)"


@pytest.fixture(scope="module")
def primaries(redis_server_program, tmp_path_factory):
    with contextlib.ExitStack() as stack:
        nodes, buses = [], [free_port(), free_port()]
        for number, bus in enumerate(buses):
            folder = tmp_path_factory.mktemp("redis")
            words = f"--cluster-enabled yes --cluster-port {bus} --dir {folder}".split()
            nodes.append(stack.enter_context(real_redis(redis_server_program, *words, password="secret")))
            call(nodes[-1], "ADDSLOTSRANGE", number * HALF, (number + 1) * HALF - 1)
            call(nodes[-1], "SET-CONFIG-EPOCH", number + 1)
        call(nodes[0], "MEET", "127.0.0.1", nodes[1].port, buses[1])
        wait_until(lambda: all(b"cluster_state:ok" in call(node, "INFO") for node in nodes), 50)
        for key, value in KEYS.items():
            nodes[key_slot(key) // HALF].client.set(key, value)
        yield nodes


def call(node, *words):
    return node.client.execute_command("CLUSTER", *words)


@pytest.fixture(scope="module")
def target():
    with running_instance(workers=1) as running:
        yield running


@pytest.fixture
def client(target):
    with shmcache.connect(target.url, timeout=30) as found:
        found.flushall()
        yield found


@pytest.fixture
def run(primaries, target, client, capsys, monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    url = f"redis://:secret@127.0.0.1:{primaries[0].port}"
    return lambda *words: in_process(capsys, "import", url, target.name, "--json", *words)


def before_page(monkeypatch, number, action):
    scan, pages = RedisSource.scan, iter(range(1_000_000))

    def hooked(*arguments):
        if next(pages) == number:
            action()
        return scan(*arguments)

    monkeypatch.setattr(RedisSource, "scan", hooked)


def test_all_primaries_are_copied(run, client):
    done = run()
    assert (done.returncode, done.stderr, json.loads(done.stdout)["written"]) == (0, b"", len(KEYS))
    assert client.mget(list(KEYS)) == list(KEYS.values())


def test_one_node_is_copied_on_request(run, client, primaries):
    assert b"is one node of a cluster" in run("--one-node").stderr
    assert sorted(client.keys()) == sorted(primaries[0].client.keys())


def test_an_import_resumes_at_the_second_primary(run, client, monkeypatch):
    def interrupt():
        raise KeyboardInterrupt

    before_page(monkeypatch, 22, interrupt)
    assert run("--page", "10").returncode == 130
    assert 170 < client.dbsize() < len(KEYS)
    done = run("--page", "10", "--resume")
    assert (done.returncode, done.stderr, client.dbsize()) == (0, b"", len(KEYS))


def test_a_resharding_is_never_a_complete_import(run, primaries, monkeypatch):
    first, second = primaries
    before_page(monkeypatch, 1, lambda: call(first, "SETSLOT", 7, "MIGRATING", call(second, "MYID")))
    try:
        done = run()
        assert (done.returncode, b"slots changed their primary" in done.stdout) == (1, True)
        refused(run(), "slot 7 is migrating")
    finally:
        call(first, "SETSLOT", 7, "STABLE")


def test_libraries_are_loaded_once_and_conflicts_counted(run, client, primaries):
    for node in primaries:
        node.client.function_load(LIBRARY.format(1))
    assert (run().returncode, client.fcall("one", 0)) == (0, 1)
    primaries[1].client.function_load(LIBRARY.format(2), replace=True)
    assert json.loads(run().stdout)["other_types"] == {"library that differs among the primaries": 1}


def test_an_unreachable_primary_is_named_before_anything_is_written(run, client, primaries):
    """The last test: it ends a primary."""
    primaries[1].process.kill()
    primaries[1].process.wait()
    refused(run(), f"127.0.0.1:{primaries[1].port}", code=2)
    assert client.dbsize() == 0
