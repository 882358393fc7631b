"""All that belongs to a value goes where the value goes: by exports in both encodings, from a running Redis, from its dump file."""

import json
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.instance import RunningInstance, running_instance
from tests.support.real_redis import RealRedis, real_redis
from tests.support.values import fill_values, values
from tests.support.words import refused, shmcache

redis = pytest.importorskip("redis")
FIXTURES = Path(__file__).parents[1] / "fixtures" / "transfer"
LATER = 4_102_444_800_000


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """In which the Redis saves."""
    return tmp_path_factory.mktemp("redis")


@pytest.fixture(scope="module")
def source(redis_server_program: str, folder: Path) -> Iterator[RealRedis]:
    """A Redis with values of every type in two databases, and a library of functions."""
    with real_redis(redis_server_program, "--dir", str(folder)) as running:
        fill_values(running.client)
        running.client.pexpireat("stream-small", LATER)
        running.client.function_load("#!lua name=lib\nredis.register_function('one', function() return 1 end)")
        with redis.Redis(port=running.port, db=3) as other:
            other.set("text", "of another database")
            other.rpush("list", 1, 2)
        yield running


@pytest.fixture(scope="module")
def instances() -> Iterator[tuple[RunningInstance, RunningInstance]]:
    with running_instance(resp="127.0.0.1:0", workers=2) as one, running_instance(resp="127.0.0.1:0", workers=1) as other:
        yield one, other


def seen(port: int) -> list[dict[bytes, Any]]:
    """What clients see in both databases."""
    found = []
    for database in (0, 3):
        with redis.Redis(port=port, db=database) as client:
            found.append(values(client))
            assert database or 0 <= LATER - client.pexpiretime("stream-small") < 10_000
    return found


def emptied(instance: RunningInstance) -> Any:
    client = redis.Redis(port=instance.resp_port)
    client.flushall()
    client.function_flush()
    return client


def done(*words: Any, **options: Any) -> dict[str, Any]:
    ended = shmcache(*words, "--json", **options)
    assert ended.returncode == 0, ended.stderr + ended.stdout
    found = json.loads(ended.stdout or ended.stderr)
    assert isinstance(found, dict)
    return found


@pytest.mark.slow
def test_running_redis_then_exports(source: RealRedis, instances: tuple[RunningInstance, RunningInstance], tmp_path: Path):
    """Without a number in its address a Redis comes with all databases."""
    first, second = instances
    expected = seen(source.port)
    with emptied(first) as client:
        found = done("import", source.url.removesuffix("/0"), first.name, cwd=tmp_path)
        assert (found["written"], found["other_types"]) == (len(expected[0]) + 2, {})
        assert client.fcall("one", 0) == 1
        client.hset("fields", mapping={"a": 1, "b": 2})
        client.hpexpireat("fields", LATER, "a")
    for form in ("json", "msgpack"):
        with emptied(second) as client:
            done("snapshot", "export", tmp_path / form, first.name, "--format", form)
            done("snapshot", "import", tmp_path / form, second.name)
            assert client.hpexpiretime("fields", "a", "b") == [LATER, -1]
            client.delete("fields")
            assert seen(second.resp_port) == expected


@pytest.mark.slow
@pytest.mark.parametrize("compression", ["yes", "no"])
def test_dump_file(source: RealRedis, instances: tuple[RunningInstance, RunningInstance], folder: Path, compression: str):
    source.client.config_set("rdbcompression", compression)
    source.client.save()
    expected, target = seen(source.port), instances[1]
    with emptied(target) as client:
        found = done("snapshot", "import", folder / "dump.rdb", target.name)
        assert (found["written"], found["other_types"]) == (len(expected[0]) + 2, {})
        assert client.fcall("one", 0) == 1
    assert seen(target.resp_port) == expected
    data = (folder / "dump.rdb").read_bytes()
    assert done("snapshot", "import", "-", target.name, "--keep", stdin=data)["kept"] == len(expected[0]) + 3
    refused(shmcache("snapshot", "import", "-", target.name, stdin=data[:60]), "truncated")
    refused(shmcache("snapshot", "import", "-", target.name, stdin=data[:-1] + bytes([data[-1] ^ 1])), "checksum")
    refused(shmcache("snapshot", "import", "-", target.name, stdin=b"REDIS9999xxxx"), "9999")


@pytest.mark.slow_after_first
@pytest.mark.parametrize("name", ["export-v1.jsonl", "export-v1.msgpack"])
def test_exports_of_the_first_release(instances: tuple[RunningInstance, RunningInstance], name: str):
    with emptied(instances[1]) as client:
        assert done("snapshot", "import", FIXTURES / name, instances[1].name)["written"] == 12
        assert client.get("text") == b"Ada"
        assert client.pexpiretime("mortal") == LATER
        assert client.hgetall("hash") == {b"f1": b"v1", b"\xfe": b"\x00"}
        assert len(client.lrange("long-list", 0, -1)) == 200
        assert client.zrange("zset", 0, -1) == [b"o", b"m", b"n"]
        assert [entry for entry, _ in client.xrange("stream")] == [b"1-1", b"3-1", b"4-1"]
        assert client.xinfo_stream("stream")["entries-added"] == 3
    with redis.Redis(port=instances[1].resp_port, db=3) as client:
        assert client.get("elsewhere") == b"3"


@pytest.mark.slow
def test_what_has_no_place_is_named(instances: tuple[RunningInstance, RunningInstance]):
    """Exit code 1; the rest is there."""
    lines = [
        {"key": "a", "value": "1"},
        {"key": "b", "db": 99, "value": "1"},
        {"key": "c" * 70_000, "type": "set", "value": ["m"]},
        {"key": "d", "type": "vectors", "value": 1},
        {"key": "e", "type": "stream", "value": [["1-1", "f", "v"]]},
        {"key": "e", "type": "stream", "value": [], "groups": [{"name": "m" * 70_000, "last_id": "0-0"}], "append": True},
        {"key": "e", "type": "stream", "value": [["2-1", "f", "v"]], "append": True},
    ]
    with emptied(instances[1]) as client:
        ended: subprocess.CompletedProcess[bytes] = shmcache(
            "snapshot", "import", "-", instances[1].name, "--json", stdin="\n".join(map(json.dumps, lines)).encode()
        )
        assert ended.returncode == 1
        reasons = ("string of database 99", "set over the limits", "stream over the limits", "vectors")
        assert json.loads(ended.stdout)["other_types"] == dict.fromkeys(reasons, 1)
        assert client.keys() == [b"a"]
