"""A command, a transaction or a script never evicts the keys that it works with."""

import pytest

from shmcache import _engine
from tests.engine.regions import ErrorReply, execute
from tests.support.large_collections import additions

MB = 1 << 20
LIMIT_BYTES = 16 * MB
FILLERS = 5_000


def string(size):
    return [["SET", "source", bytes(size)]]


def collection(kind):
    return lambda size: additions(kind, "source", range(size // 1_100), 1_000)


def transaction(size):
    return [["SET", "other", bytes(size)], ["RENAME", "source", "target"]]


UNITS = {
    "BITOP": (string, lambda _: [["BITOP", "NOT", "target", "source"]]),
    "COPY": (string, lambda _: [["COPY", "source", "target"]]),
    "MSET": (string, lambda size: [["MSET", "target", bytes(size), "source", "small"]]),
    "SUNIONSTORE": (collection("set"), lambda _: [["SUNIONSTORE", "target", "source"]]),
    "ZRANGESTORE": (collection("zset"), lambda _: [["ZRANGESTORE", "target", "source", 0, -1]]),
    "SORT": (collection("list"), lambda _: [["SORT", "source", "BY", "nosort", "STORE", "target"]]),
    "a later command": (string, transaction),
    "an earlier command": (string, lambda size: [["STRLEN", "source"], ["SET", "target", bytes(size)]]),
    "an earlier read of a hash": (
        collection("hash"),
        lambda size: [["HLEN", "source"], ["SET", "target", bytes(size)]],
    ),
}


@pytest.mark.slow_after_first
@pytest.mark.parametrize("megabytes", [6, 9])
@pytest.mark.parametrize("name", UNITS)
def test_a_unit_succeeds_or_changes_nothing(writers, name, megabytes):
    """The source has the only early TTL, so the policy would evict it first. Twice 9 MB do not fit."""
    writer, (create, unit) = writers(LIMIT_BYTES, 64 * MB, policy="volatile-ttl"), UNITS[name]
    execute(writer.owner, [*create(megabytes * MB), ["EXPIRE", "source", 1_000]])
    execute(writer.owner, [["SET", number, bytes(1_000), "EX", 2_000] for number in range(FILLERS)])
    assert writer.command("DBSIZE") == FILLERS + 1
    before = writer.command("DUMP", "source")
    commands = unit(megabytes * MB)
    writer.news()
    results = execute(writer.owner, commands, _engine.FLAG_TRANSACTION if len(commands) > 1 else 0)
    assert not [record for record in writer.records() if record.key == b"source" and record.kind == "evicted"]
    errors = {result.code for result in results if isinstance(result, ErrorReply)}
    assert errors == (set() if megabytes == 6 else {"OOM"})
    if errors:
        assert writer.command("DUMP", "source") == before
        assert writer.command("DBSIZE") == FILLERS + 1
    else:
        assert writer.command("EXISTS", "target")


def test_operands_can_be_evicted_after_their_unit(writers):
    writer = writers(LIMIT_BYTES, policy="allkeys-lru")
    execute(writer.owner, [["MSET", "one", bytes(6 * MB), "two", 2]])
    execute(writer.owner, [["SET", "three", bytes(6 * MB)], ["GET", "two"]], _engine.FLAG_TRANSACTION)
    assert execute(writer.owner, [["SET", "large", bytes(15 * MB)]]) == ["OK"]


def test_spared_keys_stay_until_they_are_released(writers):
    writer = writers(LIMIT_BYTES, policy="allkeys-lru")
    writer.command("SET", "source", bytes(9 * MB))
    _engine.spare_keys(writer.owner, 1, [b"source", b"missing"], 3_600_000)
    assert execute(writer.owner, [["SET", "large", bytes(9 * MB)]])[0].code == "OOM"
    _engine.spare_keys(writer.owner, 1, [], 0)
    assert execute(writer.owner, [["SET", "large", bytes(9 * MB)]]) == ["OK"]
