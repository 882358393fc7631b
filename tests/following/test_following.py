"""`shmcache import --follow` keeps a locked instance equal to a real Redis, or names what it cannot apply."""

import os
import random
import signal
import threading
import time

import pytest
import redis

import shmcache
from shmcache.cli.following.rewriting import rewritten
from shmcache.cli.following.spool import Spool
from shmcache.errors import ResponseError
from tests.support import redis_files
from tests.support.following import WAIT_S, address, importing, source_server, writing
from tests.support.instance import running_instance, wait_until
from tests.support.redis_files import LIBRARY, contents
from tests.support.signals import suspend
from tests.support.tiers import scaled
from tests.support.values import fill_values
from tests.support.words import in_process, refused


def arrives(source, target, value="1"):
    """Waits until the target has all that the source has now."""
    source.client.set("marker", value)
    wait_until(lambda: target.get("marker") == value.encode(), WAIT_S, "the marker")


def full_syncs(server):
    return server.client.info("stats")["sync_full"]


@pytest.mark.slow
@pytest.mark.parametrize("is_diskless", ["yes", "no"])
def test_all_types_databases_and_functions_arrive(source, instance, target, start, is_diskless):
    source.client.config_set("repl-diskless-sync", is_diskless)
    fill_values(source.client)
    source.client.rpush("long", *range(25_000))
    source.client.function_load(LIBRARY.format("deleted"))
    unknown = ("AR", "VADD", "RENAME array", "XADD idempotent")
    before, after = (
        "\n".join(line for line in lines.split("\n") if not line.startswith(unknown))
        for lines in (redis_files.BEFORE_REWRITE, redis_files.AFTER_REWRITE)
    )
    redis_files.run_known(source.port, before)
    running = start("--follow")
    running.phase("following")
    source.client.function_load(LIBRARY.format("kept"))
    source.client.function_delete("deleted")
    redis_files.run_known(source.port, after)
    source.client.eval("for i = 1, 20000 do redis.call('hset', 'wide' .. i % 7, i, i) end", 0)
    wait_until(lambda: not source.client.exists("expired"), WAIT_S)
    last = start("--cutover")
    assert last.phase("open")["keys"] > 40
    running.ends(0)
    last.confirm()
    assert contents(instance.resp_port) == contents(source.port)
    assert [library[1] for library in target.function_list()] == [b"kept"]
    assert full_syncs(source) == 1


def test_the_locked_target_refuses_writes_and_answers_reads(source, instance, target, start):
    with redis.Redis(port=instance.resp_port, retry=None) as worker:
        waiting = worker.connection_pool.get_connection()
        waiting.send_command("BLPOP", "jobs", 0)
        wait_until(lambda: target.info("clients")["blocked_clients"], WAIT_S)
        source.client.rpush("jobs", "first")
        start("--follow").phase("following")
    assert target.lrange("jobs", 0, -1) == [b"first"]
    assert target.eval("return redis.call('llen', KEYS[1])", 1, "jobs") == 1
    writes = ["SET a 1", "MSET a 1 b 2", "BLPOP jobs 1", "FLUSHALL", "FUNCTION FLUSH", "SWAPDB 0 1"]
    for words in [*map(str.split, writes), ["EVAL", "return redis.call('del', 'jobs')", 0]]:
        with pytest.raises(redis.BusyLoadingError, match="import from Redis"):
            target.execute_command(*words)
    for url in (instance.url, instance.tcp):
        with shmcache.connect(url) as client, pytest.raises(ResponseError, match="import from Redis"):
            client.set("a", 1)
    assert target.keys() == [b"jobs"]


@pytest.mark.slow
def test_a_late_persist_finds_its_key(redis_server_program, source, tmp_path):
    """Also at the target's replica, and after a cold start."""
    options = {"resp": "127.0.0.1:0", "data_dir": tmp_path, "aof": "everysec", "workers": 2}
    with (
        running_instance(**options) as instance,
        running_instance(resp="127.0.0.1:0", replica_of=instance.tcp) as replica,
        importing(address(source), instance.name, "--follow") as running,
        redis.Redis(port=instance.resp_port) as target,
    ):
        running.phase("following")
        suspend(running.process.pid)
        pipeline = source.client.pipeline()
        pipeline.set("text", 1, px=300).incr("text").rpush("list", *range(500)).pexpire("list", 300)
        pipeline.persist("text").persist("list").set("gone", 1, px=1).execute()
        time.sleep(0.4)
        running.process.send_signal(signal.SIGCONT)
        arrives(source, target)

        source.client.set("late", 1, px=1500)
        source.client.set("short", 1, px=1500)
        arrives(source, target, "2")
        suspend(running.process.pid)
        is_saved = source.client.persist("late")
        wait_until(lambda: not target.exists("short"), WAIT_S)
        time.sleep(0.3)
        assert target.info("stats")["expired_keys"] == 0
        running.process.send_signal(signal.SIGCONT)
        with importing(address(source), instance.name, "--cutover") as last:
            last.phase("open")
            last.confirm()
        wanted = contents(source.port)
        assert {"0 text", "0 list"} <= wanted.keys() and ("0 late" in wanted) == is_saved
        assert contents(instance.resp_port) == wanted
        wait_until(lambda: contents(replica.resp_port) == wanted, WAIT_S)
        target.set("brief", 1, px=1)
        wait_until(lambda: target.info("stats")["expired_keys"], WAIT_S)
        instance.stop()
        assert contents(instance.start().resp_port) == wanted


@pytest.mark.slow
def test_a_full_target_evicts_nothing(source):
    with (
        running_instance(memory="16MB", workers=2, policy="allkeys-lru") as instance,
        importing(address(source), instance.name, "--follow") as running,
        shmcache.connect(instance.url) as client,
    ):
        running.phase("following")
        source.client.mset({f"{{one}}{number}": os.urandom(1000) for number in range(10)})
        for _ in range(100):
            source.client.mset({b"{one}" + os.urandom(8): os.urandom(1000) for _ in range(100)})
        source.client.set("marker", 1)
        # One shard holds more than its half.
        wait_until(lambda: client.get("marker"), WAIT_S)
        for _ in range(100):
            source.client.mset({os.urandom(8): os.urandom(1000) for _ in range(100)})
        running.ends(1, "does not fit", "stays locked")
        assert client.info()["evicted_keys"] == 0


@pytest.mark.slow
def test_a_broken_link_resumes_or_copies_again(source, instance, target, start):
    source.client.config_set("repl-backlog-size", "20mb")
    with writing(lambda: source.port) as writer:
        running = start("--follow")
        running.phase("following")
        source.client.client_kill_filter(_type="slave")
        running.says("without a new copy")
        writer.proceed()
        running.interrupt()
        writer.proceed()
        running = start("--follow")
        running.phase("following")
        assert full_syncs(source) == 1

        suspend(running.process.pid)
        source.client.client_kill_filter(_type="slave")
        source.client.config_set("repl-backlog-size", "16kb")
        writer.proceed(scaled(250, 500))
        running.process.send_signal(signal.SIGCONT)
        running.says("copying all keys again")
        last = start("--cutover")
        last.phase("open")
        last.confirm()
    assert contents(instance.resp_port) == contents(source.port)


@pytest.mark.slow
def test_killed_imports_and_workers(source, instance, target, start):
    with writing(lambda: source.port) as writer:
        running = start("--follow")
        running.phase("following")
        running.process.kill()
        running = start("--follow")
        running.says("no offset to continue from")
        running.phase("following")
        for shard in scaled((0, 1), (0, 1, 0)):
            generation = instance.kill_worker(shard)
            instance.wait_healed(shard, generation)
            with pytest.raises(redis.BusyLoadingError):
                target.mset({"a": 1, "b": 1})
            writer.proceed(scaled(30, 100))
        last = start("--cutover")
        last.phase("open")
        last.confirm()
    assert contents(instance.resp_port) == contents(source.port)


def test_the_source_does_not_count_the_import_as_a_replica(source, target, start):
    start("--follow").phase("following")
    arrives(source, target)
    assert source.client.wait(1, 500) == 0


@pytest.mark.slow_after_first
@pytest.mark.parametrize("is_in_copy", [True, False])
@pytest.mark.parametrize(
    ("database", "key", "text"),
    [(16, b"far", 'key "far" of database 16'), (0, b"\xffD\x01\xffx", "reserved"), (0, b"k" * 70_000, "kkk")],
    ids=["database", "reserved", "long"],
)
def test_a_key_that_cannot_be_stored_is_named(
    redis_server_program, instance, database, key, text, is_in_copy
):
    with (
        source_server(redis_server_program, "--databases", "20") as source,
        redis.Redis(port=source.port, db=database) as client,
    ):
        if is_in_copy:
            client.set(key, 1)
        with importing(address(source), instance.name, "--follow") as running:
            if not is_in_copy:
                running.phase("following")
                client.set(key, 1)
            running.ends(1, text)


@pytest.mark.parametrize(
    "line",
    [
        b"hsetex hash FXX fields 1 FIELDS 1 PXAT 4102444800000",
        b"HPEXPIREAT hash 4102444800000 FIELDS 1 FIELDS nx",
    ],
)
def test_options_after_the_fields_are_applied(target, line):
    """Redis 8.8 propagates them in the client's order."""
    target.hset("hash", "FIELDS", 0)
    (command,) = rewritten(0, line.split())
    target.execute_command(*command)
    assert target.hpexpiretime("hash", "FIELDS") == [4102444800000]


@pytest.mark.parametrize("option", [b"idmp producer 1", b"MAXLEN ~ 9 IDMPAUTO producer"])
def test_a_duplicate_of_an_idempotent_producer_is_not_added(option):
    assert not list(rewritten(0, (b"XADD jobs %b * a 1" % option).split()))
    (added,) = rewritten(0, (b"XADD jobs %b 1-1 a *" % option).split())
    assert added[-3:] == [b"1-1", b"a", b"*"]


def test_an_unknown_command_is_named_with_its_key(source, start):
    source.client.pfadd("visitors", 1)
    running = start("--follow")
    running.phase("following")
    source.client.execute_command("PFDEBUG", "TODENSE", "visitors")
    running.ends(1, "cannot apply PFDEBUG", "does not have this command")


@pytest.mark.parametrize(
    "words",
    [("--rename-command", "PSYNC", ""), ("--user", "default", "on", "nopass", "~*", "+@all", "-psync")],
)
def test_a_source_that_forbids_psync(redis_server_program, instance, target, capsys, words):
    with source_server(redis_server_program, *words) as source:
        done = in_process(capsys, "import", address(source), instance.name, "--follow")
    assert done.returncode == 1
    assert b"does not allow replication" in done.stderr and b"plain import" in done.stderr
    assert target.set("unlocked", 1)


def test_wrong_requests_change_nothing(source, instance, target, start, capsys):
    def run(url, *words):
        return in_process(capsys, "import", url, instance.name, *words)

    refused(run(source.url, "--follow"), "all databases")
    refused(run(address(source), "--follow", "--match", "a*"), "--match cannot be combined")
    refused(run(address(source), "--abort"), "no import to abort")
    refused(run(address(source), "--follow", "--sentinel", "main"), "not a Sentinel")
    target.set("own", 1)
    refused(run(address(source), "--cutover"), "has 1 keys")
    assert target.delete("own") == 1
    running = start("--follow")
    running.phase("following")
    refused(run(f"redis://localhost:{source.port}", "--follow"), "belongs to an import from")
    arrives(source, target)
    assert run(address(source), "--abort").returncode == 0
    running.ends(1, "no longer holds")
    assert target.incr("marker") == 2


def test_a_replica_is_no_target(source, capsys):
    with running_instance() as primary, running_instance(replica_of=primary.tcp) as replica:
        refused(in_process(capsys, "import", address(source), replica.name, "--follow"), "it is a replica")


def test_the_spool_keeps_its_order_across_memory_and_files(monkeypatch):
    monkeypatch.setattr("shmcache.cli.following.spool.FOLLOW_READ_BYTES", 100)
    monkeypatch.setattr("shmcache.cli.following.spool.FOLLOW_SPOOL_FILE_BYTES", 1000)
    pick, descriptors = random.Random(3), len(os.listdir("/proc/self/fd"))
    spool, put, taken = Spool(500, threading.Event()), [], []
    most = 0
    for number in range(20_000):
        if pick.random() < (0.9 if number // 2000 % 2 else 0.1):
            item = spool.take()
            taken += item if isinstance(item, bytes) else [item] * bool(item)
        elif pick.random() < 0.05:
            spool.put_event(str(number))
            put.append(str(number))
        else:
            spool.put(data := pick.randbytes(pick.randrange(60)))
            put += data
        most = max(most, len(spool._files))
    assert taken == put
    assert most > 10 and spool.take() is None
    assert len(os.listdir("/proc/self/fd")) <= descriptors
