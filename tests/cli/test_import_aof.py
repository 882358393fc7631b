"""`snapshot import` of the AOFs and RDB files of Redis and Valkey gives the data that the server held."""

import gzip
import json
import random
import shutil
from pathlib import Path

import pytest
import redis

from tests.support import command_forms
from tests.support.instance import running_instance
from tests.support.real_redis import real_redis
from tests.support.redis_files import contents, rewrite_aof, without_lag
from tests.support.words import in_process, refused, shmcache

FIXTURES = Path(__file__).parents[1] / "fixtures" / "redis"
SERVERS = ("redis-7.0", "redis-8.8", "valkey-9.1")
INCREMENTAL = "appendonly.aof.2.incr.aof"


@pytest.fixture(scope="module")
def instance():
    with running_instance(resp="127.0.0.1:0", workers=2) as running:
        yield running


@pytest.fixture
def client(instance):
    with redis.Redis(port=instance.resp_port) as found:
        found.flushall()
        found.function_flush()
        yield found


@pytest.fixture
def load(instance, client, capsys):
    return lambda path, *words: in_process(capsys, "snapshot", "import", path, instance.name, *words)


@pytest.fixture
def directory(tmp_path):
    return shutil.copytree(FIXTURES / "redis-7.0" / "rdb-base", tmp_path / "appendonlydir")


def missing(done):
    found = json.loads(done.stdout)["other_types"]
    assert done.returncode == (1 if found else 0), done.stderr
    return found


def expected(server):
    return json.loads((FIXTURES / server / "expected.json").read_text(), object_hook=without_lag)


def resp(*lines):
    commands = [[word.encode() for word in line.split()] for line in lines]
    return b"".join(
        b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words)
        for words in commands
    )


@pytest.mark.slow_after_first
@pytest.mark.parametrize("source", ["rdb-base", "command-base", "dump.rdb"])
@pytest.mark.parametrize("server", SERVERS)
def test_files_of_real_servers(instance, client, load, server, source):
    """Includes TTLs that have passed but were removed or extended in time, and a deleted array."""
    done = load(FIXTURES / server / source, "--json")
    found, wanted = contents(instance.resp_port), expected(server)
    if server == "redis-7.0" and source != "dump.rdb":
        # Its AOF does not record how many entries a consumer group has read.
        for group in (*found["0 stream"][0][2], *wanted["0 stream"][0][2]):
            del group["entries-read"]
    assert found == wanted
    assert [library[1] for library in client.function_list()] == [b"kept"]
    if server != "redis-8.8":
        assert missing(done) == {}
        return
    assert sum(missing(done).values()) == (1 if source == "command-base" else 2)
    assert b'not copied: "renamed-array"' in done.stderr


@pytest.mark.parametrize("source", ["rdb-base", "command-base"])
def test_single_file_aof_of_redis_6(instance, client, load, tmp_path, source):
    compressed = tmp_path / "appendonly.aof.gz"
    compressed.write_bytes(gzip.compress((FIXTURES / "redis-6.2" / source).read_bytes()))
    assert missing(load(compressed, "--json")) == {}
    found, wanted = contents(instance.resp_port), expected("redis-7.0")
    # Redis 6 has no counters of added and read entries.
    assert found.pop("0 stream")[0][0] == wanted.pop("0 stream")[0][0]
    assert found == wanted


def test_commands_do_not_act_on_the_data_of_the_target(client, load, tmp_path):
    client.mset({"unrelated": 1, "counter": 100, "kept": "old"})
    (tmp_path / "a.aof").write_bytes(resp("FLUSHALL", "INCR counter", "DEL unrelated"))
    assert load(tmp_path / "a.aof").returncode == 0
    (tmp_path / "b.aof").write_bytes(resp("SET kept a", "APPEND kept b", "SET new 1 EX 1000"))
    assert load(tmp_path / "b.aof", "--keep").returncode == 0
    assert client.mget("unrelated", "counter", "kept") == [b"1", b"1", b"old"]
    assert 900 < client.ttl("new") <= 1000


@pytest.mark.slow
def test_a_part_is_refused(instance, client, load, directory, tmp_path):
    base = directory / "appendonly.aof.2.base.rdb"
    renamed = shutil.copy(base, tmp_path / "dump.rdb")
    command_base = FIXTURES / "redis-8.8" / "command-base" / "appendonly.aof.2.base.aof"
    for part in (base, directory / INCREMENTAL, renamed, command_base):
        refused(load(part), "one part", "directory")
    piped = shmcache("snapshot", "import", "-", instance.name, stdin=(directory / INCREMENTAL).read_bytes())
    refused(piped, "one part")
    refused(load(tmp_path), "no manifest", "appendonlydir")
    assert client.dbsize() == 0


def test_manifest_with_history_quoted_names_and_several_increments(client, load, tmp_path):
    """After an upgrade from Redis 6 the old AOF is the base. Each file begins in database 0."""
    (tmp_path / "my aof").write_bytes(resp("RPUSH list 1", "SELECT 1"))
    (tmp_path / "nine").write_bytes(b"#TS:1700000000\r\n" + resp("RPUSH list 2"))
    (tmp_path / "ten").write_bytes(resp("RPUSH list 3"))
    (tmp_path / "ü").write_bytes(b"")
    manifest = tmp_path / "my aof.manifest"
    manifest.write_text(
        '# comment\nfile "my aof" seq 1 type b\nfile gone seq 8 type h\nfile nine seq 9 type i\n'
        'type i seq 10 file ten startoffset 5\nfile "\\xc3\\xbc" seq 11 type i\n'
    )
    assert load(manifest).returncode == 0
    assert client.lrange("list", 0, -1) == [b"1", b"2", b"3"]
    refused(load(tmp_path / "my aof"), "one part")
    (tmp_path / "nine").write_bytes(resp("RPUSH list 2")[:-3])
    refused(load(tmp_path), "nine", "truncated")
    (tmp_path / "nine").unlink()
    refused(load(tmp_path), "nine", "No such file")
    manifest.write_text("file ten seq x type i\n")
    refused(load(tmp_path), "line 1")


def test_truncated_tail(client, load, tmp_path):
    """The complete commands arrive, an incomplete transaction does not, and the exit code is 1."""
    whole, tail = resp("SET a 1"), resp("MULTI", "SET a 2", "SET b 2", "EXEC")
    for cut in (1, 4, len(resp("MULTI")), len(resp("MULTI", "SET a 2")) - 1, len(tail) - 14, len(tail) - 1):
        (tmp_path / "a.aof").write_bytes(whole + tail[:cut])
        (reason,) = missing(load(tmp_path / "a.aof", "--json"))
        assert f"offset {len(whole)}" in reason
        assert client.mget("a", "b") == [b"1", None]


def test_a_corrupt_file_imports_nothing(client, load, directory):
    data = (directory / INCREMENTAL).read_bytes()
    (directory / INCREMENTAL).write_bytes(data + bytes(4096) + resp("SET a 1"))
    refused(load(directory), f"offset {len(data)}", "0 keys written")
    assert client.dbsize() == 0


def test_keys_that_cannot_be_reproduced_are_named_not_outdated(client, load, tmp_path):
    commands = resp(
        *("MSET a old b old c old d 1", "BITOP NAND a c d", "APPEND a x", "BITOP OR b a d"),
        *("JSON.SET json $ 1", "JSON.SET expired $ 1", "PEXPIREAT expired 5"),
        *("EVAL return 1 c", "SELECT 16", "SET far 1", "SET moved 1", "MOVE moved 0"),
        f"XGROUP CREATE fields {'m' * 70_000} 0 MKSTREAM",
    )
    (tmp_path / "a.aof").write_bytes(commands)
    done = load(tmp_path / "a.aof", "--json")
    assert sum(missing(done).values()) == 7
    assert missing(done)["EVAL command that cannot be replayed"] == 1
    for key in (b"a", b"b", b"c", b"json", b"far", b"fields"):
        assert b'not copied: "%b"' % key in done.stderr
    assert sorted(client.keys()) == [b"d", b"moved"]


def test_an_unknown_rdb_type_says_what_arrived(client, load, tmp_path):
    """Module metadata of a key (243) is skipped."""
    metadata = b"\xf3\x01name\x02\x07\x00"
    (tmp_path / "dump.rdb").write_bytes(b"REDIS0014" + metadata + b"\x00\x01a\x011\x63\x01b")
    refused(load(tmp_path / "dump.rdb"), "type 99", "1 keys written; the rest was not imported")
    assert client.get("a") == b"1"


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 30))])
def test_random_commands(redis_server_program, instance, load, tmp_path, seed):
    """The import equals what Redis itself loads from the directory."""
    pick = random.Random(seed)
    preamble = "no" if seed % 2 else "yes"
    options = ("--dir", str(tmp_path), "--appendonly", "yes", "--aof-use-rdb-preamble", preamble)
    with real_redis(redis_server_program, *options) as server:
        for number in range(40):
            pipeline = server.client.pipeline(transaction=False)
            pipeline.response_callbacks = {}
            commands = [["SELECT", pick.randrange(3)], *(command_forms.command(pick) for _ in range(40))]
            commands = [words for words in commands if not words[0].startswith(("BL", "BR", "BZ", "XREAD"))]
            commands.append(["XREADGROUP", "GROUP", "one", "me", "COUNT", 1, "STREAMS", "x1", ">"])
            for words in [["MULTI"], *commands[:9], ["EXEC"], *commands[9:]] if number % 3 else commands:
                pipeline.execute_command(*words)
            pipeline.execute(raise_on_error=False)
            if number == 30:
                rewrite_aof(server.client)
        server.client.shutdown()
        server.process.wait(30)
    with real_redis(redis_server_program, *options) as server:
        wanted = contents(server.port)
    assert missing(load(tmp_path / "appendonlydir", "--json")) == {}
    assert wanted
    assert contents(instance.resp_port) == wanted
