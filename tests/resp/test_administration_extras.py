"""INFO keyspace by database, COMMANDLOG, HOTKEYS, and SYNC with REPLCONF for `redis-cli --rdb`."""

import socket
import subprocess
from pathlib import Path
from typing import Any

import pytest
import redis

from tests.resp.test_table import ask, mapped
from tests.support.instance import RunningInstance, wait_until
from tests.support.programs import program_or_skip
from tests.support.real_redis import real_redis
from tests.support.redis_files import contents


def test_keyspace_counts_each_database(instance: RunningInstance, client: redis.Redis) -> None:
    def keyspace() -> dict[str, tuple[int, int]]:
        return {name: (row["keys"], row["expires"]) for name, row in client.info("keyspace").items()}

    client.mset({"a": 1, "b": 2, "c": 3})
    with redis.Redis(port=instance.resp_port, db=12) as other:
        other.sadd("large", *range(600))
        other.set("a", 1, ex=100)
    assert keyspace() == {"db0": (3, 0), "db12": (2, 1)}
    # One key in each shard.
    assert client.move("a", 1) and client.move("b", 2)
    assert keyspace() == {"db0": (1, 0), "db1": (1, 0), "db2": (1, 0), "db12": (2, 1)}
    client.swapdb(0, 12)
    assert keyspace() == {"db0": (2, 1), "db1": (1, 0), "db2": (1, 0), "db12": (1, 0)}
    client.flushall()
    assert keyspace() == {}


def test_commandlog_is_the_slow_log(client: redis.Redis) -> None:
    client.config_set("slowlog-log-slower-than", 0)
    try:
        client.set("logged", 1)
        assert ["SET", "logged", "1"] in [entry[3] for entry in ask(client, "COMMANDLOG", "GET", -1, "slow")]
    finally:
        client.config_set("slowlog-log-slower-than", 60_000_000)
    assert ask(client, "COMMANDLOG", "LEN", "slow") > 0
    assert [ask(client, "COMMANDLOG", part, "slow") for part in ("RESET", "LEN")] == ["OK", 0]
    assert "not logged" in ask(client, "COMMANDLOG", "LEN", "large-reply")


def test_hotkeys(client: redis.Redis) -> None:
    def hotkeys(words: str) -> Any:
        return ask(client, "HOTKEYS", *words.split())

    def hottest() -> Any:
        for _ in range(100):
            client.incr("hot")
        client.incr("cold")
        return mapped(hotkeys("GET")[0])["by-cpu-time-us"][:1]

    assert [hotkeys("GET"), hotkeys("STOP")] == [None, None]
    assert "only metric is CPU" in hotkeys("START METRICS 2 CPU NET")
    assert hotkeys("START METRICS 1 CPU COUNT 1") == "OK"
    assert "in progress" in hotkeys("START METRICS 1 CPU") and "in progress" in hotkeys("RESET")
    wait_until(lambda: hottest() == ["hot"], 30)
    assert hotkeys("STOP") == "OK"
    report = hotkeys("GET")
    assert (mapped(report[0])["tracking-active"], hottest(), hotkeys("GET")) == (0, ["hot"], report)
    assert [hotkeys("RESET"), hotkeys("GET")] == ["OK", None]


@pytest.mark.slow_after_first
def test_redis_loads_the_file_of_redis_cli_rdb(
    instance: RunningInstance, client: redis.Redis, redis_server_program: str, tmp_path: Path
) -> None:
    program = program_or_skip("redis-cli")
    client.mset({f"k{number}": number for number in range(500)})
    client.set("long" * 20, b"\0\xff" * 10_000, pxat=9_999_999_999_999)
    client.zadd("z", {"a": 0.5})
    client.xadd("s", {"f": "v"}, "1-1")
    client.function_load(
        "#!lua name=kept\nredis.register_function('one', function() return 1 end)", replace=True
    )
    client.hset("h", mapping={str(number): 1 for number in range(300)})
    client.move("h", 3)
    for option, keys in (("--functions-rdb", 0), ("--rdb", 503)):
        command = [
            program,
            "-h",
            "127.0.0.1",
            "-p",
            str(instance.resp_port),
            option,
            str(tmp_path / "copy.rdb"),
        ]
        subprocess.run(command, check=True, capture_output=True, timeout=50)
        with real_redis(redis_server_program, "--dir", str(tmp_path), "--dbfilename", "copy.rdb") as real:
            assert (real.client.dbsize(), real.client.fcall("one", 0)) == (keys, 1)
            if keys:
                assert contents(real.port) == contents(instance.resp_port)
                assert real.client.info("keyspace")["db3"]["keys"] == 1


def test_a_redis_replica_is_refused(client: redis.Redis) -> None:
    assert "Unrecognized" in ask(client, "REPLCONF", "unknown", 1)
    assert "replication is not supported" in ask(client, "REPLCONF", "listening-port", 1)
    assert "replication is not supported" in ask(client, "SYNC")


def test_a_bare_sync_gets_the_file_and_the_connection_closes(instance: RunningInstance) -> None:
    with socket.create_connection(("127.0.0.1", instance.resp_port), 50) as raw, raw.makefile("rb") as stream:
        raw.sendall(b"SYNC\r\n")
        size, data = int(stream.readline()[1:]), stream.read()
    assert data.startswith(b"REDIS00") and data[size - 9 : size] == b"\xff" + bytes(8)
