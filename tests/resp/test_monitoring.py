"""What monitoring programs read: each field that Redis 7 has, and numbers that are true."""

import socket
import time
from collections.abc import Iterator

import pytest
import redis

from shmcache.limits import RESP_ERROR_CODES_MAX
from tests.support.instance import RunningInstance, running_instance, wait_until
from tests.support.real_redis import real_redis
from tests.support.timing import CLOCK_SLACK_S

NOT_COUNTED = {"total_reads_processed", "total_writes_processed"}
"""Of the sockets; nobody here needs them."""


@pytest.fixture(scope="module")
def peer(redis_server_program: str) -> Iterator[redis.Redis]:
    with real_redis(redis_server_program) as found:
        yield found.client


@pytest.fixture(scope="module")
def one() -> Iterator[RunningInstance]:
    with running_instance(workers=1, memory="64MB", resp="127.0.0.1:0") as running:
        yield running


@pytest.fixture
def client(one: RunningInstance) -> Iterator[redis.Redis]:
    with redis.Redis(port=one.resp_port) as found:
        found.flushall()
        yield found


def test_no_field_is_missing(client: redis.Redis, peer: redis.Redis) -> None:
    for each in (client, peer):
        each.set("k", "v", ex=100)
    for section in ("server", "clients", "memory", "persistence", "stats", "replication", "cpu", "cluster", "keyspace"):
        assert set(peer.info(section)) - set(client.info(section)) - NOT_COUNTED == set(), section
    assert set(peer.memory_stats()) <= set(client.memory_stats())
    assert set(peer.client_list()[0]) <= set(client.client_list()[0])
    assert set(peer.info("keyspace")["db0"]) <= set(client.info("keyspace")["db0"])


def test_figures_are_true(client: redis.Redis) -> None:
    with client.pubsub() as subscriber:
        subscriber.subscribe("a", "b")
        subscriber.psubscribe("c*")
        for _ in range(3):
            subscriber.get_message(timeout=5)
        info = client.info("stats")
        assert (info["pubsub_channels"], info["pubsub_patterns"]) == (2, 1)
        assert [row["cmd"] for row in client.client_list() if row["sub"] == "2"] == ["psubscribe"]
    client.set("k", b"v" * 5_000_000)
    client.set("with", "deadline", ex=100)
    before = client.info("memory")
    client.delete("k")
    wait_until(lambda: client.info("memory")["used_memory"] < 5_000_000, what="the memory is freed")
    after = client.info("memory")
    assert after["used_memory"] < 5_000_000 <= before["used_memory"] <= after["used_memory_peak"]
    assert client.memory_stats()["peak.allocated"] == after["used_memory_peak"]
    assert after["used_memory_rss"] >= after["used_memory"]
    assert 90_000 < client.info("keyspace")["db0"]["avg_ttl"] <= 100_000
    client.eval("return 1", 0)
    assert client.info("memory")["number_of_cached_scripts"] == 1
    assert client.info("memory")["used_memory_lua"] > 0


def test_latency_events(client: redis.Redis) -> None:
    """Commands over the threshold, by second; the longest of all stays."""
    assert b"CONFIG SET latency-monitor-threshold" in client.execute_command("LATENCY DOCTOR")
    client.config_set("latency-monitor-threshold", 30)
    client.latency_reset()
    assert client.latency_latest() == []
    with pytest.raises(redis.ResponseError, match="No samples available for event 'command'"):
        client.execute_command("LATENCY GRAPH", "command")
    client.execute_command("DEBUG", "SLEEP", "0.06")
    client.eval("local at = redis.call('time')[2]; for i = 1, 20000 do redis.call('ping') end", 0)
    ((event, second, latest, most),) = [row for row in client.latency_latest() if row[0] == b"command"]
    assert (event, most >= 60, latest <= most) == (b"command", True, True)
    assert abs(second - time.time()) < 30
    assert all(ms >= 30 for _, ms in client.latency_history("command"))
    assert f"all time high {most} ms" in client.execute_command("LATENCY GRAPH", "command").decode()
    assert b"Commands that took 30 ms" in client.execute_command("LATENCY DOCTOR")
    assert client.latency_reset("command") == 1
    assert client.latency_history("command") == []
    client.config_set("latency-monitor-threshold", 0)


def test_a_code_with_a_line_break_adds_no_line_to_info(client: redis.Redis) -> None:
    client.config_resetstat()
    with pytest.raises(redis.ResponseError):
        client.eval("return {err = 'A\\r\\nrole=x text'}", 0)
    assert [name[:11] for name in client.info("errorstats")] == ["errorstat_A"]


def test_codes_of_scripts_do_not_fill_info(client: redis.Redis) -> None:
    """As many as there is room for have a row; the others are counted together."""
    client.config_resetstat()
    count = RESP_ERROR_CODES_MAX + 20
    for number in range(count):
        with pytest.raises(redis.ResponseError):
            client.eval(f"return redis.error_reply('CODE:{number} text')", 0)
    found = client.info("errorstats")
    assert len(found) == RESP_ERROR_CODES_MAX + 1
    assert found["errorstat_CODE_0"] == {"count": 1}
    assert found["errorstat_OTHERS"] == {"count": 20}
    assert client.info("stats")["total_error_replies"] == count


def test_refusals_are_counted(client: redis.Redis, one: RunningInstance) -> None:
    """Of users who may not, by what they lack."""
    client.config_resetstat()
    client.acl_setuser("reader", enabled=True, nopass=True, categories=["+@read"], keys=["a*"])
    # Not by redis-py, which says more than it is told to, and tries again.
    with socket.create_connection(("127.0.0.1", one.resp_port)) as reader, reader.makefile("rb") as replies:
        reader.sendall(b"AUTH nobody x\r\nAUTH reader x\r\nSET a v\r\nGET b\r\nGET b\r\n")
        assert [replies.readline().split()[0] for _ in range(5)] == [b"-WRONGPASS", b"+OK", *[b"-NOPERM"] * 3]
    info = client.info("stats")
    assert [info[f"acl_access_denied_{name}"] for name in ("auth", "cmd", "key", "channel")] == [1, 1, 2, 0]
    client.acl_deluser("reader")


def test_idle_time_and_frequency(client: redis.Redis) -> None:
    """Reads count for both, as far as their marks tell."""
    client.config_set("maxmemory-policy", "allkeys-lfu")
    client.mset({"often": "v", "seldom": "v"})
    for _ in range(300):
        client.get("often")
    assert client.object("freq", "often") > client.object("freq", "seldom") >= 0
    client.config_set("maxmemory-policy", "allkeys-lru")
    client.set("read", "v")
    client.set("left", "v")
    # The clock turns with the writes.
    for number in range(100):
        client.set(f"k{number % 10}", "v")
    time.sleep(1.1)
    began = time.monotonic()
    client.get("read")
    assert client.object("idletime", "read") <= time.monotonic() - began + CLOCK_SLACK_S
    assert client.object("idletime", "left") >= 1


def test_info_counts_the_calls_of_scripts_and_expired_fields(client):
    client.config_resetstat()
    client.eval("for _ = 1, 100 do redis.call('incr', KEYS[1]) end", 1, "counter")
    client.hset("hash", mapping={"a": 1, "b": 2, "c": 3})
    client.execute_command("HPEXPIRE", "hash", 1, "FIELDS", 2, "a", "b")
    wait_until(lambda: client.info("stats")["expired_subkeys"] == 2)
    stats = client.info("stats")
    assert stats["expired_keys"] == 0 and stats["total_commands_processed"] > 100
    client.hset("hash", "d", 4)
    client.execute_command("HPEXPIRE", "hash", 0, "FIELDS", 1, "c")
    client.execute_command("HPEXPIRE", "hash", 1, "FIELDS", 1, "d")
    wait_until(lambda: client.info("stats")["expired_subkeys"] == 4 and not client.exists("hash"))
    assert client.info("stats")["expired_keys"] == 0
    client.hset("hash", "e", 5)
    client.execute_command("HGETEX", "hash", "PXAT", 1, "FIELDS", 1, "e")
    client.execute_command("HSETEX", "hash", "PXAT", 1, "FIELDS", 1, "f", 6)
    assert client.info("stats")["expired_subkeys"] == 6
