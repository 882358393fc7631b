"""Transactions that come whole in one packet, as most clients send them: what they answer is what the same ones in pieces do."""

import random
from collections.abc import Iterator
from typing import Any

import pytest

from tests.resp.conftest import Wire, stopped_disk
from tests.resp.replies import read_reply
from tests.resp.test_short_way import request
from tests.support.instance import RunningInstance, running_instance
from tests.support.tiers import scaled

KEYS = ["{a}1", "{a}2", "b", "list", "hash"]


def random_commands(rng: random.Random) -> list[bytes]:
    """Mostly plain ones: a single other one sends all the long way."""
    key, other = rng.choice(KEYS), rng.choice(KEYS)
    plain = [
        ("SET", key, rng.choice([1, "text", "\r\nEXEC\r\n", "x" * 500])),
        ("set", key, 1, "NX", "GET"),
        ("GET", key),
        ("INCR", key),
        ("LPUSH", "list", 1, 2),
        ("LRANGE", "list", 0, 2),
        ("LPOP", "list", 2),
        ("HSET", "hash", "f", 1),
        ("HGETALL", "hash"),
        ("SADD", "{a}s", key),
        ("SMEMBERS", "{a}s"),
        ("ZADD", "{a}z", 1.5, "m"),
        ("ZSCORE", "{a}z", "m"),
        ("MGET", "{a}1", "{a}2"),
        ("DEL", "{a}1", "{a}2"),
        ("EXPIRE", key, "x"),
    ]
    others = [("PING",), ("STRLEN",), ("NOSUCH", key), ("RENAME", key, other), ("DBSIZE",), ("SELECT", 1), ("MULTI",), ("WATCH", key), ("FLUSHALL",)]
    return [request(*rng.choice(others if rng.random() < 0.04 else plain)) for _ in range(rng.randint(0, 12))]


def ask(wire: Wire, packet: bytes, replies: int = 1) -> list[Any]:
    """Send it by itself, and read so many replies."""
    wire.send(packet)
    return [read_reply(wire) for _ in range(replies)]


def whole(*commands: bytes) -> bytes:
    """A transaction as one packet."""
    return request("MULTI") + b"".join(commands) + request("EXEC")


@pytest.fixture(params=["single", "instance"])
def port(request: pytest.FixtureRequest) -> int:
    """Of one shard, and of two."""
    found: RunningInstance = request.getfixturevalue(request.param)
    return found.resp_port


@pytest.fixture
def pair(port: int) -> Iterator[tuple[Wire, Wire]]:
    both = Wire(port), Wire(port)
    yield both
    for one in both:
        one.close()


@pytest.mark.slow_after_first
@pytest.mark.parametrize("database", [0, 1])
@pytest.mark.parametrize("protocol", [2, 3])
def test_whole_and_in_pieces(pair: tuple[Wire, Wire], protocol: int, database: int) -> None:
    rng = random.Random(f"{protocol} {database}")
    stories = [random_commands(rng) for _ in range(scaled(60, 150))]
    answers: list[list[list[Any]]] = []
    for wire in pair:
        ask(wire, request("HELLO", protocol) + request("SELECT", 0) + request("FLUSHALL"), 3)
        found = []
        for commands in stories:
            # A story may have selected another one, or left keys watched.
            ask(wire, request("SELECT", database) + request("UNWATCH"), 2)
            if wire is pair[0]:
                found.append(ask(wire, whole(*commands), len(commands) + 2)[1:])
            else:
                ask(wire, request("MULTI"))
                found.append(ask(wire, b"".join(commands) + request("EXEC"), len(commands) + 1))
        answers.append(found)
    for commands, at_once, in_pieces in zip(stories, *answers, strict=True):
        assert at_once == in_pieces, commands


def test_what_it_is_counted_as(port: int) -> None:
    wire = Wire(port)
    ask(wire, request("CONFIG", "RESETSTAT"))
    assert ask(wire, whole(request("SET", "a", 1), request("INCR", "a")), 4) == ["+OK", "+QUEUED", "+QUEUED", ["+OK", 2]]
    info = ask(wire, request("INFO", "commandstats"))[0].decode()
    for name in ("multi", "exec", "set", "incr"):
        assert f"cmdstat_{name}:calls=1," in info
    wire.close()


def test_watched_keys_are_looked_at(pair: tuple[Wire, Wire]) -> None:
    one, other = pair
    mine = whole(request("SET", "w", "mine"))
    for change, answer in (("", ["+OK"]), ("theirs", "*-1")):
        ask(one, request("WATCH", "w"))
        if change:
            ask(other, request("SET", "w", change))
        assert ask(one, mine, 3) == ["+OK", "+QUEUED", answer]
    assert ask(one, mine, 3) == ["+OK", "+QUEUED", ["+OK"]]


def test_only_what_the_user_may(pair: tuple[Wire, Wire]) -> None:
    root, wire = pair
    ask(root, request("ACL", "SETUSER", "few", "reset", "on", ">pw", "~mine:*", "+@all", "-incr"))
    try:
        assert ask(wire, request("AUTH", "few", "pw")) == ["+OK"]
        assert ask(wire, whole(request("SET", "mine:1", 1)), 3) == ["+OK", "+QUEUED", ["+OK"]]
        for refused in (request("SET", "other", 1), request("INCR", "mine:1")):
            _, why, end = ask(wire, whole(refused), 3)
            assert why.startswith("-NOPERM ") and end.startswith("-EXECABORT ")
    finally:
        ask(root, request("ACL", "DELUSER", "few"))


def test_memory_that_is_used_up(port: int) -> None:
    wire = Wire(port)
    ask(wire, request("SET", "a", 0) + request("CONFIG", "SET", "maxmemory-policy", "noeviction", "maxmemory", 1), 2)
    try:
        _, why, end = ask(wire, whole(request("SET", "a", 1)), 3)
        assert why.startswith("-OOM ") and end.startswith("-EXECABORT ")
        assert ask(wire, whole(request("GET", "a")), 3) == ["+OK", "+QUEUED", [b"0"]]
    finally:
        ask(wire, request("CONFIG", "SET", "maxmemory", 0, "maxmemory-policy", "allkeys-lru"))
    assert ask(wire, whole(request("SET", "a", 1)), 3) == ["+OK", "+QUEUED", ["+OK"]]
    wire.close()


@pytest.mark.slow
def test_replicas_refuse_it_whole_and_in_pieces() -> None:
    with running_instance(relay_listen="tcp://127.0.0.1:0") as primary, running_instance(resp="127.0.0.1:0", replica_of=primary.tcp) as replica:
        wire = Wire(replica.resp_port)
        ask(wire, request("MULTI"))
        in_pieces = ask(wire, request("SET", "a", 1) + request("EXEC"), 2)
        assert "READONLY" in str(in_pieces)
        assert ask(wire, whole(request("SET", "a", 1)), 3) == ["+OK", *in_pieces]
        assert ask(wire, whole(request("GET", "a")), 3) == ["+OK", "+QUEUED", ["$-1"]]
        wire.close()


@pytest.mark.slow
def test_a_worker_that_is_killed_meanwhile(owing: RunningInstance) -> None:
    """It was carried out, and nobody can say so: it is not done a second time."""
    wire = Wire(owing.resp_port)
    with stopped_disk(owing) as executed:
        wire.send(whole(request("INCR", "once")))
        executed("once", b"1")
        owing.kill_worker()
    first, second, outcome = ask(wire, b"", 3)
    assert (first, second) == ("+OK", "+QUEUED")
    assert outcome.startswith("-OUTCOMEUNKNOWN ")
    assert ask(wire, request("GET", "once")) == [b"1"]
    wire.close()
