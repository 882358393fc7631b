"""Batches that mix single-shard, cross-shard and MULTI units, sent to a worker as frames."""

import os
import signal

import psutil
import pytest

import shmcache
from shmcache.errors import ResponseError
from shmcache.protocol import codec, frames
from shmcache.protocol.lines import SCHEME, Opening
from tests.support.instance import running_instance, wait_until

B, C, A = "{b}", "{c}", "{a}"
"""Keys of shards 0, 1 and 2."""


@pytest.fixture(scope="module")
def started():
    with running_instance(workers=3, memory="96MB", worker_timeout=0) as found:
        yield found


@pytest.fixture
def instance(started):
    with shmcache.connect(started.url) as cache:
        cache.flushall()
    return started


def line_to(instance, shard=0):
    endpoint = next(
        found for found in instance.snapshot().shards[shard].endpoints if found.startswith(SCHEME)
    )
    return wait_until(Opening(endpoint, waits=True).line)


def send(line, commands, flags=0, options=b""):
    line.send(
        frames.pack_header(flags | (frames.OPTIONS if options else 0), 0),
        options + codec.encode_commands(commands),
    )


def receive(line):
    """The results, with codes in place of errors."""
    header, payload = wait_until(line.wait)
    if frames.unpack_header(header).flags & frames.ERROR:
        return "refused"
    return [each.code if isinstance(each, ResponseError) else each for each in codec.decode_results(payload)]


def run(instance, commands, shard=0, **how):
    line = line_to(instance, shard)
    send(line, commands, **how)
    return receive(line)


@pytest.mark.parametrize("options", [b"", b"\x80"], ids=["engine", "through Python"])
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


def test_no_unit_overtakes_one_that_needs_a_lower_shard(instance):
    commands = [("MSET", C, 1, A, 1), ("MULTI", 1), ("SET", B, 2), ("SET", C, 2)]
    assert run(instance, commands, shard=1) == ["OK", "WIDER", "WIDER", "UNAVAILABLE"]
    assert run(instance, [("MGET", A, B, C)]) == [[b"1", None, b"1"]]


def test_no_unit_overtakes_one_whose_shard_is_stopped(instance):
    worker = psutil.Process(instance.worker_pid(2))
    os.kill(worker.pid, signal.SIGSTOP)
    try:
        wait_until(lambda: worker.status() == psutil.STATUS_STOPPED)
        assert run(instance, [("SET", B, 1), ("MSET", B, 2, A, 2), ("SET", B, 3)]) == [
            "OK",
            "UNAVAILABLE",
            "UNAVAILABLE",
        ]
    finally:
        os.kill(worker.pid, signal.SIGCONT)
    assert wait_until(lambda: (found := run(instance, [("MGET", A, B)])) != ["UNAVAILABLE"] and found) == [
        [None, b"1"]
    ]
