"""Batches that mix single-shard, cross-shard and MULTI units, and the rounds that run them."""

import contextlib
import functools
import random

import pytest

import shmcache
from shmcache import _engine
from shmcache.protocol.shm.names import region_name
from shmcache.protocol.shm.regions import opened
from shmcache.protocol.wire import frames
from tests.support.instance import running_instance, wait_until
from tests.support.signals import stopped
from tests.support.units import A, B, C, line_to, send
from tests.support.units import receive as receive_any

MARK = b"\xffP\x00\xffx"
CALLS = """
local results = {redis.pcall(ARGV[1], KEYS[1]), redis.pcall(ARGV[2], KEYS[2], 5), redis.pcall('GET', KEYS[2])}
return cjson.encode(results)
"""


@pytest.fixture(scope="module")
def started():
    with running_instance(workers=3, memory="96MB", worker_timeout=0) as found:
        yield found


@pytest.fixture
def instance(started):
    with shmcache.connect(started.url) as cache:
        cache.flushall()
    return started


class Stalled(Exception):
    """A worker of a busy host took over 200 ms to be locked. Real senders repeat the unit."""


def receive(line, refusals=0):
    results = receive_any(line)
    if results.count("UNAVAILABLE") > refusals:
        raise Stalled(results)
    return results


def run(instance, commands, shard=0, options=b"", refusals=0):
    line = line_to(instance, shard)
    send(line, commands, options)
    return receive(line, refusals)


def patient(test):
    """Begin again after a stall."""

    @functools.wraps(test)
    def repeated(**fixtures):
        for _ in range(3):
            with contextlib.suppress(Stalled):
                return test(**fixtures)
            if "instance" in fixtures:
                with shmcache.connect(fixtures["instance"].url, timeout=30) as cache:
                    cache.flushall()
        return test(**fixtures)

    return repeated


@contextlib.contextmanager
def logged(instance, shard):
    """Yields a list, which gets the records that the shard writes meanwhile."""
    records = []
    with opened(region_name(instance.name, shard, "log"), writable=True) as fd:
        tailer = _engine.LogTailer(fd, "test")
    with contextlib.closing(tailer):
        yield records
        records += _engine.decode_records(tailer.poll())


@pytest.mark.parametrize("options", [b"", b"\x80"], ids=["engine", "through Python"])
@patient
def test_units_take_effect_in_order(instance, options):
    steps = [
        (("SET", A, 1), "OK"),
        (("INCR", A), 2),
        (("MSET", A, 5, B, 6, C, 7), "OK"),
        (("INCR", C), 8),
        (("MULTI", 4), "OK"),
        (("INCR", A), 6),
        (("LPUSH", B, "x"), "WRONGTYPE"),
        (("MGET", C, B, A), [b"8", b"6", b"6"]),
        (("PING",), "PONG"),
        (("MULTI", 0), "OK"),
        (("RENAME", A, C), "OK"),
        (("RENAME", A, C), "ERR"),
        (("MSET", A, 1, B), "ERR"),
        (("DBSIZE",), 1),
        (("EXISTS", A, B, C, C), 3),
        (("DEL", A, B, C, B), 2),
        (("GET", C), None),
    ]
    assert run(instance, [command for command, _ in steps], options=options) == [
        result for _, result in steps
    ]


@pytest.mark.parametrize("watched", [B, A])
@patient
def test_a_failed_check_aborts_only_its_unit(instance, watched):
    commands = [
        ("MSET", A, 1, B, 1),
        ("MULTI", 3),
        ("CHECKSTAMP", watched, 0),
        ("INCR", A),
        ("INCR", B),
        ("MGET", A, B),
    ]
    assert run(instance, commands) == ["OK", *["ABORTED"] * 4, [b"1", b"1"]]


def test_multi_needs_its_commands(instance):
    assert run(instance, [("SET", B, 1), ("MULTI", 2), ("SET", B, 2)]) == "refused"
    assert run(instance, [("GET", B)]) == [None]


def test_a_lone_command_of_another_shard_is_redirected(instance):
    assert run(instance, [("SET", A, 1)]) == ["MOVED"]


@patient
def test_no_unit_overtakes_one_that_needs_a_lower_shard(instance):
    commands = [("MSET", C, 1, A, 1), ("MULTI", 1), ("SET", B, 2), ("SET", C, 2)]
    assert run(instance, commands, shard=1, refusals=1) == ["OK", "WIDER", "WIDER", "UNAVAILABLE"]
    assert run(instance, [("MGET", A, B, C)]) == [[b"1", None, b"1"]]


@patient
def test_no_unit_overtakes_one_whose_shard_is_stopped(instance):
    with stopped(instance.worker_pid(2)):
        assert run(instance, [("SET", B, 1), ("MSET", B, 2, A, 2), ("SET", B, 3)], refusals=2) == [
            "OK",
            "UNAVAILABLE",
            "UNAVAILABLE",
        ]
    assert wait_until(
        lambda: (found := run(instance, [("MGET", A, B)], refusals=1)) != ["UNAVAILABLE"] and found
    ) == [[None, b"1"]]


@patient
def test_waiting_frames_share_one_round_with_a_record_for_each_unit(instance):
    lines = [line_to(instance), line_to(instance)]
    for line in lines:
        send(line, [("MGET", A, B)])
        receive(line)
    with logged(instance, 2) as records:
        with stopped(instance.worker_pid(0)):
            for line in lines * 2:
                send(line, [("MSET", A, 1, B, 1), ("MULTI", 2), ("INCR", A), ("INCR", A), ("DEL", A, B)])
        assert [receive(line) for line in lines * 2] == [["OK", "OK", 2, 3, 2]] * 4
    assert [record.value for record in records if record.key == A.encode()] == [b"1", b"3", None] * 4
    # The second line may be heard after the first round.
    assert [record.key for record in records].count(MARK) in (1, 2)


@patient
def test_a_unit_that_fails_in_one_shard_leaves_nothing_and_spares_the_others(instance):
    commands = [
        ("MSET", A, 1, B, 1),
        ("INCR", A),
        ("MSET", B, 9, A + "x" * 70_000, 9),
        ("INCR", A),
        ("MGET", A, B),
    ]
    assert run(instance, commands) == ["OK", 2, "LIMIT", 3, [b"3", b"1"]]


def random_unit(chance):
    one, other, third = (chance.choice((A, B, C)) + chance.choice("12") for _ in range(3))
    value = chance.choice((7, "text", "x" * 2000, "y" * 20_000))
    calls = (
        chance.choice(("GET", "INCR", "DEL", "EXISTS", "LPOP")),
        chance.choice(("SET", "INCRBY", "RPUSH", "APPEND")),
    )
    commands = [
        *[
            ("MSET", one, value, other, 1),
            ("DEL", one, other, third),
            ("MGET", one, other),
            ("MSETNX", one, 1, other, 2),
        ],
        *[
            ("INCR", one),
            ("APPEND", one, 1),
            ("RPUSH", one, *range(300)),
            ("LPOP", one),
            ("RENAME", one, other),
        ],
        *[
            ("HSET", one, *range(400)),
            ("HDEL", one, *range(0, 400, 2)),
            ("LMOVE", one, other, "LEFT", "RIGHT"),
        ],
        *[("EVAL", CALLS, 2, one, other, *calls)] * 6,
    ]
    return [("MULTI", 3), *chance.sample(commands, 3)] if chance.random() < 0.3 else [chance.choice(commands)]


@pytest.mark.parametrize("seed", range(3))
@patient
def test_rounds_do_what_the_units_do_one_by_one(instance, seed):
    chance, line = random.Random(seed), line_to(instance)
    keys = [key + digit for key in (A, B, C) for digit in "12"]
    units = [random_unit(chance) for _ in range(150)]
    units += [
        [(name, key, *more)] for key in keys for name, *more in (("GET",), ("LRANGE", 0, -1), ("HLEN",))
    ]
    send(line, [command for unit in units for command in unit])
    together, singly = receive(line), []
    send(line, [("DEL", *keys)])
    receive(line)
    for unit in units:
        send(line, [*unit, ("ECHO", "")])
        singly += receive(line)[:-1]
    assert together == singly


@patient
def test_a_reply_waits_for_the_disk_of_another_shard(tmp_path):
    """The coordinator's own log has nothing new."""
    with running_instance(
        workers=3, memory="96MB", data_dir=str(tmp_path), aof="always", ephemeral=False
    ) as instance:
        line = line_to(instance)
        with shmcache.connect(instance.url, timeout=30) as cache:
            cache.mset({A: 0, B: 0})
        with stopped(instance.child_pid("keeper")):
            send(line, [("MULTI", 1), ("SET", A, 1)])
            send(line, [("PING",)], flags=frames.READ_ONLY)
            assert receive(line) == ["PONG"]
        assert receive(line) == ["OK", "OK"]


@patient
def test_a_wrong_prediction_is_not_committed(instance):
    """The coordinator predicts OK for a SET that the key's shard refuses."""
    script = "return redis.pcall('SET', KEYS[2], 1).ok and redis.call('INCR', KEYS[1]) or -1"
    commands = [("EVAL", script, 2, B, key) for key in (A, A + "x" * 70_000, A)]
    assert run(instance, [*commands, ("GET", B)]) == [1, -1, 2, b"2"]
