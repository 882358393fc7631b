"""`stats memory` and the survey behind it."""

import json
import os
import random
import signal
import string
import sys
import time

import pytest
import redis

import shmcache
from shmcache.errors import ConfigError
from shmcache.observation.survey import survey
from tests.cli.test_shown import NAME, TEXT, is_text, on_terminal
from tests.support import preloaded
from tests.support.instance import running_instance, wait_until
from tests.support.signals import suspend


@pytest.fixture(scope="module")
def instance():
    with running_instance(workers=2, memory="128MB", resp="127.0.0.1:0") as running:
        yield running


@pytest.fixture
def client(instance):
    with shmcache.connect(instance.url, timeout=60) as connected:
        connected.flushall()
        yield connected


def stats(*words):
    command = [sys.executable, "-m", "shmcache.cli", "stats", *words]
    return preloaded.run(command, capture_output=True, text=True, timeout=120, check=False)


def look(instance, **options):
    return survey(instance.name, timeout=60, **options)


def rows(found, field="keys"):
    return {row["pattern"]: row[field] for row in found["patterns"]}


def fill(client, pairs):
    pairs = list(pairs)
    for at in range(0, len(pairs), 1000):
        client.mset(dict(pairs[at : at + 1000]))


def words(count):
    chance = random.Random(count)
    return ["".join(chance.choices(string.ascii_lowercase[6:], k=10)) for _ in range(count)]


def test_patterns_come_by_themselves(instance, client):
    """Ids and crowded places become `*`; frequent names beside a crowd stay."""
    expected = {
        b"session:*": [f"session:{n}" for n in range(300)] + ["session:deadbeefcafe"],
        b"img/*.png": [f"img/{n}x.png" for n in range(5)],
        b"order_*|paid": ["order_17|paid", "order_18|paid"],
        b"user:*:cart": [f"user:{word}:cart" for word in words(10_000)],
        b"user:*:name": [f"user:{word}:name" for word in words(3)],
        b"tag:*": [f"tag:{word}" for word in words(65)],
        b"*:x": [f"{word}:x" for word in words(500)],
        b"config": ["config"],
        b"": [""],
        b"long/*": ["long/" + "z" * 60_000],
        b"." * 11 + b"*": ["." * 60_000],
    }
    fill(client, ((key, "v") for keys in expected.values() for key in keys))
    assert rows(look(instance)) == {pattern: len(keys) for pattern, keys in expected.items()}
    found = look(instance, globs=[b"session:1?", b"sess*"], patterns=3)
    assert rows(found) == {b"session:1?": 10, b"sess*": 291, b"user:*:cart": 10_000}
    assert (found["others"]["keys"], found["more_patterns"]) == (579, 9)
    with pytest.raises(ConfigError, match="at most 64 patterns"):
        look(instance, globs=[b"x"] * 65)


def test_a_large_prefix_stands_out_of_a_crowd(instance, client):
    fill(client, [("model:1", b"x" * 10_000), *((f"{word}:1", "v") for word in words(100))])
    assert rows(look(instance)) == {b"model:*": 1, b"*:*": 100}


def test_too_many_shapes_lose_no_key(instance, client):
    few = words(22)
    fill(client, ((f"{a}:{b}:{c}", "v") for a in few for b in few for c in few))
    found = look(instance)
    assert (len(found["patterns"]), found["others"]["keys"]) == (1000, 22**3 - 1000)


def price_v2(argument):
    return 1


def test_a_memoized_function_is_one_pattern(instance, client):
    with shmcache.Cache(instance.url, prefix="shop7:", timeout=60) as cache:
        price = cache.memoize(ttl=600)(price_v2)
        for argument in (1, 2.5, "http://a/b.c|(d)", "word", "x" * 5000, {"a": [1]}):
            price(argument)
    assert rows(look(instance))[f"*:{__name__}.price_v2(*)".encode()] == 6


def test_sizes_are_those_of_memory_usage(instance, client):
    """For every type, in another database; the parts of a collection have its key's TTL."""
    with redis.Redis("127.0.0.1", instance.resp_port, db=3) as other:
        other.rpush("list", *range(5000))
        other.hset("hash", mapping={str(n): "v" * (n % 90) for n in range(700)})
        other.sadd("set", *range(600))
        other.zadd("zset", {str(n): n for n in range(500)})
        other.hset("small", mapping={"a": 1, "b": 2})
        other.set("string", b"x" * 200_000, ex=200_000)
        for _ in range(3):
            other.xadd("stream", {"a": 1})
        other.xgroup_create("stream", "group")
        other.expire("hash", 3000)
        sizes = {key: other.memory_usage(key, samples=0) for key in other.scan_iter()}
    found = look(instance, sample=None)
    assert rows(found, "bytes") == sizes == {row["name"]: row["bytes"] for row in found["largest"]}
    assert {row["database"] for row in found["patterns"] + found["largest"]} == {3}
    assert {(row["type"], row["elements"]) for row in found["largest"]} == {
        ("list", 5000), ("hash", 700), ("set", 600), ("zset", 500), ("hash", 2), ("string", None), ("stream", 3),
    }  # fmt: skip
    ttl = found["total"]["ttl_bytes"]
    assert (ttl["under_1h"], ttl["longer"], ttl["under_1m"]) == (sizes[b"hash"], sizes[b"string"], 0)


@pytest.mark.slow
def test_samples_lie_within_their_intervals(instance, client):
    """About 95 in 100 do, each finds the large collection, and the whole agrees with the used memory."""
    chance = random.Random(1)
    fill(client, ((f"{word}:{n}", b"x" * int(chance.expovariate(1 / 300))) for word in "wxyz" for n in range(8000)))
    client.sadd("members", *range(8000))
    wait_until(lambda: look(instance, sample=1000)["keys"] == 32_001, 60)
    whole = look(instance, sample=None)
    assert (whole["total"]["keys"], whole["total"]["bytes_margin"]) == (32_001, 0)
    assert 0.95 < whole["total"]["bytes"] / whole["used_bytes"] < 1
    truth, within = rows(whole, "bytes"), 0
    for seed in range(100):
        found = look(instance, sample=2000, seed=seed)
        assert 1700 < found["looked_at"] < 2300
        assert found["largest"][0] == whole["largest"][0] | {"bytes": pytest.approx(truth[b"members"], rel=0.01)}
        assert rows(found, "bytes")[b"members"] == pytest.approx(truth[b"members"], rel=0.1)
        sampled = [row for row in found["patterns"] if row["pattern"] != b"members"]
        within += sum(abs(row["bytes"] - truth[row["pattern"]]) <= row["bytes_margin"] for row in sampled)
    print(f"{within} of 400")
    # The hash seed is the instance's own; these bounds are over four standard deviations from 380.
    assert 358 <= within <= 398


def test_a_single_key_is_not_multiplied(instance, client):
    fill(client, ((word, "v") for word in words(60)))
    size = look(instance)["largest"][0]["bytes"]
    wait_until(lambda: look(instance)["keys"] == 60, 60)
    found = look(instance, sample=30, largest=60, seed=0)
    assert found["sampled"] == 0.5
    assert {(row["keys"], row["bytes"]) for row in found["patterns"]} == {(1, size)}


def test_a_survey_is_no_access(instance, client):
    with redis.Redis("127.0.0.1", instance.resp_port) as other:
        policy = other.config_get("maxmemory-policy")["maxmemory-policy"]
        assert look(instance)["idle_since"] == "access"
        other.config_set("maxmemory-policy", "allkeys-lfu")
        try:
            client.set("new", "v")
            client.sadd("new members", *range(600))
            counts = [other.object("freq", key) for key in ("new", "new members")]
            hits = other.info("stats")["keyspace_hits"]
            assert look(instance)["idle_since"] == "write"
            assert other.info("stats")["keyspace_hits"] == hits
            assert all(other.object("freq", key) <= n for key, n in zip(("new", "new members"), counts, strict=True))
        finally:
            other.config_set("maxmemory-policy", policy)


@pytest.mark.slow
def test_a_read_ends_the_idle_time(instance, client):
    client.mset({"read": "v", "unread": "v"})
    time.sleep(61)
    fill(client, ((f"turns the clock:{n}", "v" * 1000) for n in range(200)))
    client.get("read")
    idle = rows(look(instance), "idle_bytes")
    assert idle[b"read"]["under_1m"] == idle[b"unread"]["under_1h"] > 0


def test_a_hung_worker_costs_only_names(instance, client):
    client.sadd("members", *range(600))
    total = look(instance)["total"]["bytes"]
    pids = [instance.worker_pid(shard) for shard in (0, 1)]
    try:
        for pid in pids:
            suspend(pid)
        found = survey(instance.name, timeout=0.1)
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)
    assert (found["silent_shards"], found["total"]["bytes"]) == ([0, 1], total)
    assert found["others"]["bytes"] > 0.9 * total


@pytest.mark.slow
def test_names_stay_text(instance, client):
    assert look(instance)["patterns"] == []
    client.mset({NAME: "v", b"\xfe\x1bc[red]:1": "v"})
    screen = on_terminal("stats", "memory", instance.name, "--pattern", b"\x1b\xffnone")
    assert is_text(screen)
    assert all(text in screen for text in (TEXT, r"\xfe\x1bc[red]:*", r"\x1b\xffnone"))
    found = json.loads(stats("memory", "--name", instance.name, "--all", "--json").stdout)
    assert {row.get("name_hex", row["name"]) for row in found["largest"]} == {NAME.decode(), b"\xfe\x1bc[red]:1".hex()}
    assert b"\xfe\x1bc[red]:*".hex() in [row.get("pattern_hex") for row in found["patterns"]]


def test_an_instance_may_have_the_name_of_a_subcommand(instance, monkeypatch, capsys):
    from shmcache.cli.app import run
    from shmcache.cli.stats import command

    monkeypatch.setitem(command._SUBCOMMANDS, instance.name, command.memory)
    monkeypatch.setenv("SHMCACHE_URL", instance.url)
    for more in ([], [instance.name], ["--name", instance.name], ["--all"]):
        with pytest.raises(SystemExit, match="0"):
            run(["stats", instance.name, "--json", *more])
        assert ("patterns" if more else "shards") in json.loads(capsys.readouterr().out)
