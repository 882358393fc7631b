"""`shmcache import --cutover` moves the writers without losing an acknowledged write, however it ends."""

import contextlib
import shlex
import signal
import subprocess
import sys
from pathlib import Path

import pytest
import redis

from shmcache._engine import make_dump
from shmcache.cli.following.comparison import Value, are_equivalent
from shmcache.cli.following.comparison import contents as compared
from shmcache.cli.following.target import Target
from tests.support.following import WAIT_S, address, is_paused, source_server, writing
from tests.support.instance import wait_until
from tests.support.markdown import code_blocks
from tests.support.programs import program_or_skip
from tests.support.redis_files import LIBRARY, contents
from tests.support.values import fill_values
from tests.support.words import in_process, refused


@pytest.mark.slow
def test_no_acknowledged_write_is_lost(source, instance, target, start):
    with writing(lambda: source.port) as writer:
        running = start("--cutover")
        running.phase("open")
        with redis.Redis(port=source.port, retry=None) as late:
            held = late.connection_pool.get_connection()
            held.send_command("SET", "held", 1)
            assert is_paused(source)
            assert target.set("new", 1) and target.delete("new")
            running.answer("what?")
            running.says("type yes or no")
            done = running.confirm()
            with pytest.raises((redis.ConnectionError, redis.ResponseError)):
                held.read_response()
        wait_until(lambda: "NOREPLICAS" in writer.refusals, WAIT_S)
    found = contents(instance.resp_port)
    assert found == contents(source.port)
    assert int(found["5 count"][0]) >= writer.count and "0 held" not in found
    assert not is_paused(source)
    (undo,) = done["undo"]
    subprocess.run([program_or_skip("redis-cli"), *shlex.split(undo)[1:]], check=True, capture_output=True)
    assert source.client.set("back", 1)


@pytest.mark.slow
@pytest.mark.parametrize("way", ["no", "end of input", signal.SIGHUP])
def test_a_cutover_that_is_not_confirmed_returns_to_the_source(source, instance, target, start, way):
    source.client.set("count", 1)
    running = start("--cutover")
    running.phase("open")
    assert target.get("count") == b"1"
    if way == "no":
        running.answer(way)
    elif way == "end of input":
        running.process.stdin.close()
    else:
        running.process.send_signal(way)
    running.ends(1 if isinstance(way, str) else 130, "the source takes writes again")
    assert source.client.incr("count") == 2
    with pytest.raises(redis.BusyLoadingError):
        target.incr("count")
    running = start("--cutover")
    running.phase("open")
    running.confirm()
    assert target.incr("count") == 3
    assert source.client.info("stats")["sync_full"] == 1


@pytest.mark.slow
@pytest.mark.parametrize(("way", "then"), [("kill", "--cutover"), ("no", "--abort")])
def test_the_source_stays_paused_once_the_target_may_have_writes(
    source, instance, target, start, capsys, way, then
):
    running = start("--cutover")
    running.phase("open")
    target.set("new", 1)
    if way == "no":
        running.answer("no")
        running.ends(1, "STAY PAUSED")
    else:
        running.process.kill()
    assert is_paused(source)
    refused(
        in_process(capsys, "import", address(source), instance.name, "--follow"), "finish it with --cutover"
    )
    running = start("--cutover")
    running.phase("open")
    running.answer("no")
    running.ends(1, "STAY PAUSED")
    running = start(then)
    if then == "--cutover":
        running.confirm()
        with pytest.raises(redis.ResponseError, match="NOREPLICAS"):
            source.client.set("old", 1)
    else:
        running.ends(0)
        assert source.client.set("old", 1)
    assert target.incr("new") == 2


@pytest.mark.slow
def test_the_way_back_of_the_guide(source, instance, target, start):
    fill_values(source.client)
    source.client.set("deleted", 1)
    source.client.function_load(LIBRARY.format("deleted"))
    running = start("--cutover")
    running.phase("open")
    target.delete("deleted")
    target.function_delete("deleted")
    target.function_load(LIBRARY.format("new"))
    with redis.Redis(port=instance.resp_port, db=15) as last:
        last.mset({b"\xff \n%d" % number: number for number in range(3000)})
        last.set("mortal", 1, ex=1000)
    (undo,) = running.confirm()["undo"]
    subprocess.run([program_or_skip("redis-cli"), *shlex.split(undo)[1:]], check=True, capture_output=True)
    program = code_blocks(Path(__file__).parents[2] / "docs/guides/migrating-from-redis.md")[-1].text
    program = program.replace('"old-host", 6379', f'"127.0.0.1", {source.port}')
    program = program.replace("port=6380", f"port={instance.resp_port}")
    subprocess.run([sys.executable, "-c", program], check=True)
    theirs, ours = contents(source.port), contents(instance.resp_port)
    assert {key: row[0] for key, row in theirs.items()} == {key: row[0] for key, row in ours.items()}
    assert [library[1] for library in source.client.function_list()] == [b"new"]
    with redis.Redis(port=source.port, db=15) as last:
        assert 0 < last.ttl("mortal") <= 1000


def test_a_write_in_spite_of_the_pause_is_reported(source, start):
    running = start("--cutover")
    running.phase("open")
    pipeline = source.client.pipeline(transaction=False)
    pipeline.execute_command("CLIENT", "UNPAUSE").set("stray", 1).execute()
    running.answer("yes")
    running.ends(1, "may lack writes", 'SET of key "stray"')


@pytest.mark.slow
@pytest.mark.parametrize(
    ("command", "text"),
    [
        ("SET text other", 'key "text"'),
        ("PERSIST mortal", 'key "mortal"'),
        ("HSET hash b 2", 'key "hash"'),
        ("XACK stream group 1-1", 'key "stream"'),
        ("SET extra 1", "has 5 keys instead of 4"),
    ],
)
def test_a_difference_stops_the_cutover_before_the_pause(source, instance, start, command, text):
    pipeline = source.client.pipeline().set("text", 1).set("mortal", 1, ex=1000).hset("hash", "a", 1)
    pipeline.xadd("stream", {"a": 1}, id="1-1").xgroup_create("stream", "group", 0)
    pipeline.xreadgroup("group", "me", {"stream": ">"}).execute()
    running = start("--follow")
    running.phase("following")
    with contextlib.ExitStack() as stack:
        intruder = Target(instance.name, WAIT_S, stack)
        intruder.token = intruder.read_lock().tokens[0]
        intruder.read([command.encode().split()])
    start("--cutover").ends(1, "differs from the source", text)
    assert not is_paused(source)
    running = start("--cutover")
    running.phase("open")
    running.confirm()
    assert contents(instance.resp_port) == contents(source.port)


def test_rounding_and_encoding_are_no_difference(source):
    def sketch(*members, is_dense):
        source.client.delete("sketch")
        source.client.pfadd("sketch", *members)
        if is_dense:
            source.client.execute_command("PFDEBUG", "TODENSE", "sketch")
        return compared(Value(source.client.dump("sketch"), -1), 0)[0]

    def scores(score):
        return compared(Value(make_dump("zset", [[b"a", score]]), -1), 0)[0]

    assert are_equivalent(sketch(1, 2, is_dense=True), sketch(1, 2, is_dense=False))
    assert not are_equivalent(sketch(1, 2, is_dense=True), sketch(1, 3, is_dense=False))
    assert are_equivalent(scores(b"0.3"), scores(b"0.30000000000000004"))
    assert not are_equivalent(scores(b"1700000000000"), scores(b"1700000000001"))


def test_large_keys_are_compared_by_length(source, instance, target, capsys, monkeypatch):
    monkeypatch.setattr("shmcache.cli.following.comparison.CUTOVER_DUMP_BYTES_MAX", 1000)
    monkeypatch.setattr("shmcache.cli.following.console.Console.answer", lambda *_: True)
    source.client.pipeline().rpush("long", *range(5000)).expire("long", 1000).set("short", 1).execute()
    done = in_process(capsys, "import", address(source), instance.name, "--cutover")
    assert done.returncode == 0 and b"All 2 keys are equal" in done.stdout, done
    assert source.client.info("commandstats")["cmdstat_dump"]["calls"] == 1


def test_missing_permissions_and_replicas_are_refused_first(
    redis_server_program, source, instance, target, capsys
):
    source.client.execute_command("ACL", "SETUSER", "weak", "on", ">secret", "~*", "+@all", "-client|pause")
    url = f"redis://weak:secret@127.0.0.1:{source.port}"
    refused(
        in_process(capsys, "import", url, instance.name, "--cutover"), "the cutover needs", "client|pause"
    )
    with source_server(redis_server_program, "--replicaof", "127.0.0.1", str(source.port)) as replica:
        refused(in_process(capsys, "import", address(replica), instance.name, "--cutover"), "is a replica")
    assert target.set("unlocked", 1)
