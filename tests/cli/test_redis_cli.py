"""A user of redis-cli gets the intended result, or an error that names our spelling."""

import random
import re
import shlex
import subprocess
import sys
import threading

import pytest

import shmcache
from tests.support import command_forms, words
from tests.support.instance import running_instance, wait_until
from tests.support.programs import program_or_skip
from tests.support.real_redis import real_redis
from tests.support.tiers import scaled
from tests.support.words import in_process, refused


@pytest.fixture(scope="module")
def instance():
    with running_instance(workers=2, memory="64MB", listen="tcp://127.0.0.1:0", channels=True) as running:
        yield running


@pytest.fixture
def client(instance):
    with shmcache.connect(instance.url, timeout=60) as connected:
        connected.flushall()
        yield connected


@pytest.fixture
def run(instance, client, capsys, monkeypatch):
    monkeypatch.setenv("SHMCACHE_URL", instance.url)
    return lambda line: in_process(capsys, *shlex.split(line))


@pytest.mark.parametrize("way", ["url", "tcp"])
def test_n_selects_the_database(run, client, instance, way):
    client.mset({"cart": "zero", "1": "one"})
    for line, output in [
        ("set -n 1 cart one", b"OK\n"),
        ("get -n1 cart", b"one\n"),
        ("scan -n 1", b"cart\n"),
        ("exec -n 1 KEYS *", b'1) "cart"\n'),
        ("exec -n 1 DBSIZE", b"(integer) 1\n"),
        ("del -n 1 cart", b"1\n"),
        ("exec -n 1 RPUSH jobs a b", b"(integer) 2\n"),
        ("exec -n 1 --raw BLPOP jobs 1", b"jobs\na\n"),
        ("exec -n 1 FLUSHDB", b"OK\n"),
        ("scan -n 1", b""),
        ("exec --raw MGET cart 1", b"zero\none\n"),
        ("set -n 2 cart two", b"OK\n"),
        ("exec FLUSHDB", b"OK\n"),
        ("get -n 2 cart", b"two\n"),
    ]:
        assert run(f"{line} --timeout 60 --url {getattr(instance, way)}").stdout == output, line
    for line in ("del -n 16 cart", "del -n cart", "del -n=1 cart"):
        assert run(line).returncode == 2


@pytest.mark.parametrize(
    ("line", "advice"),
    [
        ("del -p 6380 cart", "--url"),
        ("del -p6380 cart", "--url"),
        ("del -h localhost cart", "--url"),
        ("del -n 0 -s redis.sock cart", "--url"),
        ("del -a hunter2 cart", "--client-key"),
        ("del --pass=hunter2 cart", "--client-key"),
        ("del -r 2 cart", "loop"),
        ("del -c cart", "leave it out"),
        ("set -x cart", "shmcache set KEY -"),
        ("set cart v EX 60", "--ex"),
        ("exec -3 DEL cart", "RESP2"),
        ("exec --csv DEL cart", "--raw"),
        ("publish -n 1", "no database"),
        ("subscribe -p 6380 news --count x", "--url"),
        ("scan --pattern c*", "--match"),
        ("scan -h localhost", "--url"),
        ("-n 1 del cart", "after the command"),
        ("-h localhost del cart", "--url"),
        ("--url none --scan", "shmcache scan"),
        ("--bigkeys", "shmcache stats memory"),
        ("DEL cart", "shmcache exec DEL"),
        ("hgetall cart", "shmcache exec HGETALL"),
        ("monitor", "shmcache log"),
        ("keys c*", "shmcache scan"),
    ],
)
def test_other_habits_are_refused_with_our_spelling(run, client, line, advice):
    client.set("cart", "kept")
    refused(done := run(line), advice, code=2)
    assert b"hunter2" not in done.stderr
    assert client.get("cart") == b"kept"


@pytest.mark.parametrize("seconds", ["0", "-1"])
def test_set_refuses_a_ttl_that_would_delete_the_key(run, client, seconds):
    client.set("cart", "kept")
    refused(run(f"set cart new --ex {seconds}"), "positive", code=1)
    assert client.get("cart") == b"kept"


@pytest.mark.parametrize("line", ["get k --url", "del k --name", "set k v --ex", "exec PING -u", "get -n"])
def test_an_option_without_its_value_is_named(run, line):
    done = run(line)
    assert (done.returncode, f"{line.split()[-1]} needs a value" in done.stderr.decode()) == (2, True), done


def test_exec_names_the_way_to_other_commands(run):
    for command, advice in {"SELECT 1": "-n", "SUBSCRIBE a": "shmcache subscribe", "MULTI": "--resp"}.items():
        refused(run(f"exec {command}"), advice)


def test_other_dashed_words_remain_data(run, client):
    for line in ("set -name -n --ex 1h", "set -3 -p", "set -- -n -x", "exec RPUSH list -n 1 -a"):
        assert run(line.replace(" ", " --timeout 60 ", 1)).returncode == 0
    assert client.mget("-name", "-3", "-n") == [b"-n", b"-p", b"-x"]
    assert client.lrange("list", 0, -1) == [b"-n", b"1", b"-a"]
    done = run("del list -n 1 --timeout 60")
    assert (done.stdout, b"before the first key" in done.stderr) == (b"2\n", True)
    for line in ("get -h", "-h get"):
        assert b"Usage" in run(line).stdout


REPLIES = """
CONFIG SET maxmemory-policy noeviction slowlog-log-slower-than -1
CONFIG GET maxmemory-policy
CONFIG GET nothing
SLOWLOG RESET
SLOWLOG GET
SET k 'a "b" ü'
MGET k none
TYPE k
SCAN 0 COUNT 1000000
RPUSH l 1 2 3 4 5 6 7 8 9 10 11
BLMPOP 1 1 l LEFT COUNT 10
BLPOP none 0.01
XADD x 1-1 a b
XREAD STREAMS x 0
XREAD BLOCK 1 STREAMS x $
PUBLISH news hello
PUBSUB NUMSUB news
PUBSUB SHARDNUMSUB news
PUBSUB CHANNELS
PUBSUB NUMPAT
FUNCTION STATS
EVAL 'redis.setresp(3); return {{double=2},{double=1.5},{map={a=1}},{set={a=true}},true,false,{}}' 0
EVAL 'return {{err="E x"},{ok="fine"}}' 0
"""
UNORDERED = {"SMEMBERS", "SUNION", "SINTER", "SDIFF", "HGETALL", "KEYS"}


@pytest.fixture
def redis_cli(redis_server_program):
    program = program_or_skip("redis-cli")
    with real_redis(redis_server_program) as redis:
        start = [program, "-e", "-p", str(redis.port)]
        yield lambda line: subprocess.run([*start, *shlex.split(line)], capture_output=True, timeout=60)


@pytest.mark.slow_after_first
@pytest.mark.parametrize(("ours", "theirs"), [("--raw", "--raw"), ("-n 3", "-n 3 --no-raw")])
def test_exec_prints_what_redis_cli_prints(run, redis_cli, ours, theirs):
    for line in REPLIES.strip().splitlines():
        assert run(f"exec --timeout 60 {ours} {line}").stdout == redis_cli(f"{theirs} {line}").stdout, line


@pytest.mark.slow
def test_random_commands_print_the_same(run, redis_cli):
    pick = random.Random(1)
    for _ in range(scaled(100, 2000)):
        name, *rest = command_forms.valid_command(pick)
        # Sketches and coordinates have other bytes than in Redis, and a TTL changes between the two calls.
        if name.startswith(("PF", "GEO")) or name in ("TTL", "SWAPDB"):
            continue
        line = shlex.join(["--raw", name, *rest])
        ours, theirs = run(f"exec --timeout 60 {line}"), redis_cli(line)
        order = sorted if name in UNORDERED else list
        assert ours.returncode == theirs.returncode, line
        assert order(ours.stdout.split(b"\n")) == order(theirs.stdout.split(b"\n")), line


def test_replies_about_the_instance(run, client):
    def lines(command):
        return run(f"exec --timeout 60 --raw {command}").stdout.splitlines()

    assert lines("LASTSAVE") == [b"%d" % client.lastsave().timestamp()]
    assert [line for line in lines("INFO memory") if b":" not in line] == [b"# Memory"]
    assert {b"# Memory", b"# Server"} <= set(lines("INFO all"))
    client.config_set("slowlog-log-slower-than", 0)
    wait_until(lambda: client.set("a key", "v") and b"a key" in lines("SLOWLOG GET"))
    assert lines("BGSAVE") == [b"Background saving started"]


def test_exec_waits_in_a_blocking_command(run, client):
    push = threading.Timer(0.5, client.rpush, ("jobs", "first"))
    push.start()
    done = run("exec --timeout 60 --raw BLPOP jobs 100")
    push.join()
    assert done.stdout == b"jobs\nfirst\n"


@pytest.mark.slow_after_first
@pytest.mark.parametrize(
    ("line", "output"),
    [
        ("get k", "v"),
        ("set k w --timeout 60", "OK"),
        ("del -n 1 k --timeout=60", "0"),
        ("exec --raw GET k", "v"),
    ],
)
def test_everyday_commands_import_no_heavy_package(instance, client, line, output):
    client.set("k", "v")
    program = "import sys, shmcache.cli\ntry: shmcache.cli.main()\nfinally: print(*sys.modules)"
    command = [sys.executable, "-c", program, *line.split(), "--name", instance.name]
    printed, *modules = subprocess.check_output(command, text=True, timeout=120).split()
    assert printed == output
    assert not {"typer", "pydantic", "rich", "numpy", "asyncio", "importlib.metadata"} & set(modules)


@pytest.mark.slow
def test_the_shortcut_agrees_with_the_parser(run, client, instance):
    """No line may name a missing instance: that error lists the instances of other tests."""
    client.set("k", "v")
    for line in (
        *("get k", "get none", "get k k", "get -n 16 k", "get k --timeout 0", "get k --url", "del"),
        *("get k --name a --url b", "get k --url memory://", "del --raw k", "del -p 1 k", "exec GET"),
    ):
        short, parsed = words.shmcache(*line.split(), SHMCACHE_URL=instance.name), run(line)
        assert (short.returncode, short.stdout) == (parsed.returncode, parsed.stdout), line
        assert b"on this host" not in parsed.stderr, line
        assert re.findall(rb"\w+", short.stderr) == re.findall(rb"\w+", parsed.stderr), line
