"""INFO commandstats and LATENCY HISTOGRAM count what a real Redis counts."""

from collections.abc import Iterator
from typing import Any

import pytest
import redis

from tests.support.instance import running_instance
from tests.support.real_redis import real_redis

COUNTED = ("get", "set", "incrby", "hset", "hget", "lpush", "strlen", "ping", "config|resetstat", "client|id", "script|load", "evalsha", "sadd")


@pytest.fixture(scope="module")
def peer(redis_server_program: str) -> Iterator[redis.Redis]:
    with real_redis(redis_server_program) as found:
        yield found.client


def use(client: redis.Redis) -> None:
    """Reads at the front of packets and behind writes, single commands and pipelines, errors of both kinds."""
    client.delete("k", "h", "l", "s")
    client.config_resetstat()
    client.ping()
    client.set("k", 5)
    client.hset("h", "f", "v")
    client.lpush("l", "a")
    with client.pipeline(transaction=False) as pipe:
        pipe.get("k").get("missing").strlen("k").set("k", 6).get("k").incr("k").hget("h", "f").execute()
    with client.pipeline() as pipe:
        pipe.incr("k").get("k").execute()
    with client.pipeline() as pipe:
        pipe.ping().client_id().execute()
    with pytest.raises(redis.ResponseError, match="wrong number"):
        client.execute_command("GET")
    client.evalsha(client.script_load("return redis.call('sadd', KEYS[1], 1)"), 1, "s")
    for wrong in (lambda: client.get("h"), lambda: client.incr("h"), lambda: client.hget("k", "f")):
        with pytest.raises(redis.ResponseError, match="WRONGTYPE"):
            wrong()


def calls(client: redis.Redis) -> dict[str, tuple[Any, ...]]:
    found = client.info("commandstats")
    assert found["cmdstat_set"]["usec"] >= 0 < found["cmdstat_set"]["usec_per_call"]
    counted = {name: found.get(f"cmdstat_{name}") for name in COUNTED}
    return {name: (one["calls"], one["failed_calls"], one["rejected_calls"]) for name, one in counted.items() if one}


def test_as_redis_counts(client: redis.Redis, peer: redis.Redis) -> None:
    use(peer)
    use(client)
    assert calls(client) == calls(peer)
    assert "cmdstat_get" not in client.info()
    assert "cmdstat_get" in client.info("all") and "redis_version" in client.info("all")
    client.config_resetstat()
    assert "cmdstat_get" not in client.info("commandstats")


def test_histograms(client: redis.Redis, peer: redis.Redis) -> None:
    """One of two commands that were called, an unknown and an unused one left out; how many took up to so long, up to all."""

    def histograms(of: redis.Redis, *names: str) -> dict[str, tuple[int, list[int]]]:
        found = of.execute_command("LATENCY HISTOGRAM", *names)
        found = found if isinstance(found, dict) else dict(zip(found[::2], found[1::2], strict=True))
        result = {}
        for name, one in found.items():
            one = one if isinstance(one, dict) else dict(zip(one[::2], one[1::2], strict=True))
            steps = one[b"histogram_usec"]
            steps = steps if isinstance(steps, dict) else dict(zip(steps[::2], steps[1::2], strict=True))
            assert list(steps) == sorted(steps) and list(steps.values()) == sorted(set(steps.values()))
            result[name.decode()] = one[b"calls"], list(steps.values())[-1:]
        return result

    for one in (peer, client):
        use(one)
        assert histograms(one, "incrby", "get", "zadd", "nosuch") == {"get": (5, [5]), "incrby": (3, [3])}
        assert {"get", "set", "lpush"} <= histograms(one).keys()


def test_percentiles(client: redis.Redis, peer: redis.Redis) -> None:
    """INFO latencystats and its options, as a real Redis has them."""
    for one in (peer, client):
        one.config_set("latency-tracking-info-percentiles", "50 99 99.9")
        use(one)
        found = one.info("latencystats")
        assert set(found["latency_percentiles_usec_incrby"]) == {"p50", "p99", "p99.9"}
        assert {"latency_percentiles_usec_config|resetstat", "latency_percentiles_usec_get"} <= found.keys()
        assert "latency_percentiles_usec_get" in one.info("all") and "latency_percentiles_usec_get" not in one.info()
        one.config_set("latency-tracking-info-percentiles", "50.05 100.0")
        assert one.config_get("latency-tracking*") == {"latency-tracking": "yes", "latency-tracking-info-percentiles": "50.05 100"}
        assert set(one.info("latencystats")["latency_percentiles_usec_get"]) == {"p50.05", "p100"}
        one.config_set("latency-tracking", "no")
        one.config_resetstat()
        one.get("k")
        assert not one.info("latencystats") and one.info("commandstats")["cmdstat_get"]["calls"] == 1
        one.config_set("latency-tracking", "yes")


@pytest.mark.parametrize(("option", "value"), [("latency-tracking", "maybe"), *(("latency-tracking-info-percentiles", value) for value in ("-1", "50 101", "x"))])
def test_wrong_options_of_percentiles(option: str, value: str, client: redis.Redis, peer: redis.Redis) -> None:
    answers = []
    for one in (client, peer):
        with pytest.raises(redis.ResponseError) as raised:
            one.config_set(option, value)
        answers.append(str(raised.value))
    assert answers[0] == answers[1]


@pytest.mark.slow
def test_a_worker_that_begins_anew_takes_nothing_back() -> None:
    with running_instance(workers=1, resp="127.0.0.1:0") as instance, redis.Redis(port=instance.resp_port) as client:
        client.set("k", 1)
        for _ in range(20):
            client.incrby("k")
        client.config_resetstat()
        client.incrby("k")
        generation = instance.kill_worker()
        instance.wait_healed(0, generation)
        for _ in range(30):
            client.incrby("k")
        found = client.info("commandstats")["cmdstat_incrby"]
        assert found["calls"] == 30 and found["usec"] >= 0 == found["failed_calls"]
