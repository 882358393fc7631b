"""Retry decisions, plans and addresses, without any process."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from shmcache._engine import are_repeatable
from shmcache.client.routing.policy import retry_delay
from shmcache.client.routing.url import Address, parse
from shmcache.errors import ConfigError
from shmcache.protocol.commands import SlotMap, pack_cursor, plan, unpack_cursor

SLOTS = SlotMap.of([slot * 3 // 16384 for slot in range(16384)], 3)


def test_delays_are_bounded() -> None:
    """Pauses grow and end at their limit."""
    delays = [retry_delay(attempt) for attempt in range(1, 100)]
    assert delays == sorted(delays)
    assert delays[-1] <= 0.1


@given(st.lists(st.binary(max_size=8), min_size=1, max_size=30))
def test_mget_is_split_and_merged(keys: list[bytes]) -> None:
    """Each shard is asked for its keys; the values come back in the keys' order."""
    planned = plan(("MGET", *keys), SLOTS)
    assert len({part.shard for part in planned.parts}) == len(planned.parts)
    assert planned.merge([list(part.args[1:]) for part in planned.parts]) == keys


@given(st.integers(0, 2**64 - 1), st.integers(0, 2))
def test_cursor(inner: int, shard: int) -> None:
    """A cursor leads back to its shard and place; a finished shard leads to the next one, the last to 0."""
    cursor = pack_cursor(shard, inner, 3)
    if inner:
        assert unpack_cursor(cursor, 3) == (shard, inner)
    else:
        assert cursor == (0 if shard == 2 else shard + 1)


def test_repeatable() -> None:
    """SET may be repeated unless it has a condition or tells the old value."""
    assert are_repeatable([("SET", "k", 1)])
    assert are_repeatable([("SET", "k", "NX", "EX", 5)])
    assert not are_repeatable([("SET", "k", 1, "NX")])
    assert not are_repeatable([("SET", "k", 1, b"get")])
    assert not are_repeatable([("INCR", "k")])
    assert are_repeatable([("SET", "k", "holder", "nx", "Wait", 5)])
    assert not are_repeatable([("SET", "k", 1, "IFEQ", "wait")])
    assert are_repeatable([("EVAL_RO", "return 1", 0)]) and are_repeatable([("SCRIPT", "LOAD", "return 1")])
    assert not are_repeatable([("EVAL", "return 1", 0)]) and not are_repeatable([("NOSUCH",)])


def test_no_repetition_reports_a_false_condition_or_uses_a_changed_source() -> None:
    def repeats(unit: str) -> bool:
        return are_repeatable([command.split() for command in unit.split(",")])

    for unit in ("HSET h f 1, EXPIREAT h 9, DEL k", "CHECKSTAMP k 1, GET k", "ZDIFFSTORE d 2 a b, DEL c", "LEASE k me 9, FILL k 1 v"):
        assert repeats(unit), unit
    for unit in ("CHECKSTAMP k 1, SET k 2", "CHECKSTAMP k 1, DEL other", "PEXPIREAT k 9 GT", "EXPIREAT h 9, HSET h f 1"):
        assert not repeats(unit), unit
    for unit in ("ZDIFFSTORE d 2 a b, DEL a", "ZDIFFSTORE b 2 a b", "PFMERGE d a, FLUSHDB", "SORT_RO l GET w*, DEL w1", "EVAL_RO s 0, DEL k"):
        assert not repeats(unit), unit


def test_addresses() -> None:
    """What connect() takes."""
    assert parse(None) == Address(instance="default")
    assert parse("shm://a-b") == Address(instance="a-b")
    assert parse("tcp://h:1") == Address(endpoint="tcp://h:1", routers={"tcp://h:1": {}})
    for wrong in ("", "a", "shm://a/b", "tcp://h", "tcp://h:0", "redis://h:1"):
        with pytest.raises(ConfigError):
            parse(wrong)


def test_a_read_before_a_write_of_its_key_is_not_repeated():
    assert are_repeatable([("SET", "k", 1), ("GET", "k"), ("GET", "other"), ("DEL", "third")])
    for read, write in [(("LRANGE", "l", 0, -1), ("DEL", b"l")), (("GET", 1), ("FLUSHDB",)), (("DBSIZE",), ("DEL", "k"))]:
        assert are_repeatable([write, read]) and not are_repeatable([read, write])
