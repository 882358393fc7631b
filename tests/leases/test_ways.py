"""The commands of leases mean the same on every way in."""

import time
from collections.abc import Iterator

import pytest

from tests.leases.callers import LONG_MS, SOON_S, Callers, callers
from tests.support.instance import RunningInstance

WAYS = ["shm", "shm-db", "tcp", "aio-shm", "aio-tcp", "resp", "resp-db", "replica-shm", "replica-tcp", "replica-resp"]


@pytest.fixture(params=WAYS)
def ask(request: pytest.FixtureRequest, instance: RunningInstance) -> Iterator[Callers]:
    near = request.getfixturevalue("forwarder") if "replica" in request.param else instance
    with callers(request.param, near, instance) as made:
        yield made


def two_keys(ask: Callers) -> list[str]:
    """In two shards."""
    return ["a", "b"]


@pytest.mark.slow_after_first
def test_one_loads_and_the_waiters_get_its_value(ask: Callers) -> None:
    token = ask.load("k")
    assert ask.load("k") == ask.load("k", "RENEW", token) == token
    assert ask("LEASE", "k", "b", LONG_MS) == ["BUSY"]
    second, third = ask.waiting("LEASE", "k", "b", LONG_MS), ask.waiting("LEASE", "k", "c", LONG_MS, "NOVALUE")
    stamp = ask("FILL", "k", token, "v", "PX", LONG_MS)
    assert (second.result(SOON_S), third.result(SOON_S)) == (["HIT", stamp, b"v"], ["HIT", stamp])
    assert 0 < ask("PTTL", "k") <= LONG_MS
    assert ask("FILL", "k", token, "again") is None
    assert ask("LEASE", "k", "first", LONG_MS, "RENEW", token) == ["VOID"]
    assert ask.load("k", "SEEN", stamp) != token


@pytest.mark.slow_after_first
def test_the_lease_goes_on_in_order_until_a_load_fails(ask: Callers) -> None:
    token = ask.load("k")
    waiters = {name: ask.waiting("LEASE", "k", name, LONG_MS) for name in "bcde"}
    assert ask("LEAVE", "k", 0, "HOLDER", "b") == 1
    assert waiters["b"].result(SOON_S) == ["BUSY"]
    assert [ask("LEAVE", "k", token), ask("LEAVE", "k", token)] == [1, 0]
    ask.load("k", "RENEW", waiters["c"].result(SOON_S)[1], holder="c", hold_ms=5)
    assert ask("LEAVE", "k", waiters["d"].result(SOON_S)[1], "ERROR", "broken", 0) == 1
    assert waiters["e"].result(SOON_S) == ["FAILED", b"broken"]
    ask.load("k")


def test_deleting_missing_keys_voids_their_tokens(ask: Callers) -> None:
    keys = two_keys(ask)
    script = "redis.call('DEL', KEYS[1]) return redis.call('GETDEL', KEYS[2])"
    ask("SET", "other", 1)
    for command in [("DEL", *keys), ("EVAL", script, 2, *keys), ("FLUSHDB",), ("FLUSHALL",), ("UNLEASE", "")]:
        tokens = {key: ask.load(key) for key in keys}
        result = ask(*command)
        assert [ask("FILL", key, token, "old") for key, token in tokens.items()] == [None, None], command
    assert result == 2


def test_nothing_waits_in_a_transaction(ask: Callers) -> None:
    tokens = {key: ask.load(key) for key in two_keys(ask)}
    pipe = ask.client.pipeline(transaction=True)
    pipe.execute_command("LEASE", "a", "b", LONG_MS, "WAIT", LONG_MS)
    assert pipe.execute() in ([["BUSY"]], [[b"BUSY"]])
    assert ask.client.pipeline(transaction=True).unlink("a").unlink(two_keys(ask)[1]).execute() == [0, 0]
    assert [ask("FILL", key, token, "old") for key, token in tokens.items()] == [None, None]


@pytest.mark.slow_after_first
@pytest.mark.filterwarnings("ignore:Call to .*experimental")
def test_a_lock_goes_on_in_order_when_it_is_freed_or_expires(ask: Callers) -> None:
    assert ask("SET", "lock", "a", "NX", "PX", LONG_MS, "WAIT", LONG_MS)
    began = time.monotonic()
    assert not ask("SET", "lock", "z", "NX", "WAIT", 20)
    assert time.monotonic() - began >= 0.02
    second, third = (ask.waiting("SET", "lock", name, "NX", "PX", LONG_MS) for name in "bc")
    assert [ask.client.delex("lock", ifeq="b"), ask.client.delex("lock", ifeq="a")] == [0, 1]
    assert second.result(SOON_S)
    assert not ask.client.set("lock", "a", ifeq="a")
    assert ask.client.set("lock", "b", ifeq="b", px=10)
    assert third.result(SOON_S)
    assert ask("GET", "lock") == b"c"


def test_permits_outlast_a_flush(ask: Callers) -> None:
    tokens = [ask.load(ask.way, "PERMITS", 2, holder=name) for name in "ab"]
    ask("FLUSHALL")
    third = ask.waiting("LEASE", ask.way, "c", LONG_MS, "PERMITS", 2)
    assert ask("FILL", ask.way, tokens[0], "v") is None
    assert ask("LEAVE", ask.way, tokens[0]) == 1
    assert third.result(SOON_S)[0] == "LOAD"
