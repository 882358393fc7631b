"""A blocking command that finds nothing locks no other shard."""

import pytest
import redis

import shmcache
from tests.support.instance import running_instance, wait_until
from tests.support.units import A, B, C
from tests.support.wire import wire

KEYS = f"{A} {B} {C}"


@pytest.fixture(scope="module")
def spread():
    """Each key is in a shard of its own."""
    with running_instance(workers=3, resp="127.0.0.1:0") as found:
        yield found


@pytest.fixture
def run(spread):
    with redis.Redis(port=spread.resp_port, protocol=2, decode_responses=True) as client:
        client.flushall()
        client.response_callbacks.clear()
        yield lambda command: client.execute_command(*command.split())


def total(instance, name):
    found = 0
    for shard in instance.snapshot().shards:
        with wire(shard.endpoints[0]) as worker:
            found += worker.control("stats")[name]
    return found


@pytest.mark.parametrize(
    "command",
    [
        f"BRPOP {KEYS} 0.001",
        f"BLMPOP 0.001 3 {KEYS} LEFT COUNT 2",
        f"LMPOP 3 {KEYS} LEFT",
        f"BZPOPMIN {KEYS} 0.001",
        f"BZMPOP 0.001 3 {KEYS} MAX",
        f"BLMOVE {A} {B} LEFT RIGHT 0.001",
        f"BRPOPLPUSH {B} {A} 0.001",
        f"XREAD BLOCK 1 STREAMS {KEYS} $ + 0",
    ],
)
def test_missing_keys_lock_nothing(spread, run, command):
    locks = total(spread, "cross_locks")
    assert [run(command) for _ in range(3)] == [None] * 3
    assert total(spread, "cross_locks") == locks


def test_the_python_client_locks_nothing(spread, run):
    locks = total(spread, "cross_locks")
    with shmcache.connect(spread.url) as client:
        assert client.brpop([A, B, C], 0.001) is None
    assert total(spread, "cross_locks") == locks


def test_streams_without_new_entries_lock_nothing(spread, run):
    for key in (A, B, C):
        run(f"XADD {key} 5-1 field value")
    locks = total(spread, "cross_locks")
    assert run(f"XREAD BLOCK 1 STREAMS {KEYS} $ $ $") is None
    assert run(f"XREAD BLOCK 1 STREAMS {KEYS} 5-1 5-1 6") is None
    assert total(spread, "cross_locks") == locks
    for ids, keys in [("5 5-1 5-1", [A]), ("$ 5-0 $", [B]), ("$ $ +", [C]), ("0 0 0", [A, B, C])]:
        assert [key for key, _ in run(f"XREAD BLOCK 1 STREAMS {KEYS} {ids}")] == keys


@pytest.mark.parametrize("key", [A, B, C])
@pytest.mark.parametrize("write", ["SET {} value", "XADD {} * field value"])
def test_a_wrong_type_is_an_error_in_any_shard(run, key, write):
    assert run(f"BLPOP {KEYS} 0.001") is None
    run(write.format(key))
    with pytest.raises(redis.ResponseError, match="WRONGTYPE"):
        run(f"BLPOP {KEYS} 0.001")


@pytest.mark.parametrize(
    ("command", "error"),
    [
        (f"BLPOP {KEYS} -1", "timeout is negative"),
        (f"BLMPOP 1 3 {KEYS} UP", "syntax error"),
        (f"BZMPOP 1 3 {KEYS} MIN COUNT 0", "count should be greater than 0"),
        (f"BLMOVE {A} {B} LEFT UP 1", "syntax error"),
        (f"XREAD BLOCK 1 STREAMS {KEYS} bad 0 0", "Invalid stream ID"),
    ],
)
def test_arguments_are_still_checked(run, command, error):
    with pytest.raises(redis.ResponseError, match=error):
        run(command)


def test_pushes_between_two_polls_are_taken_in_the_order_of_the_keys(run):
    for _ in range(10):
        assert run(f"BLPOP {KEYS} 0.001") is None
        for key in (C, B, A):
            run(f"RPUSH {key} job")
        assert [run(f"BLPOP {KEYS} 10")[0] for _ in range(3)] == [A, B, C]


def test_a_repeated_wait_is_woken_by_the_watch_of_the_former_one(spread, run):
    consumer = redis.Connection(port=spread.resp_port, protocol=2, socket_timeout=30)
    for key in [A, C] * 3:
        polls = [("BLPOP", A, B, C, 0.001), ("BLPOP", A, B, C, 0)]
        consumer.send_packed_command(consumer.pack_commands(polls))
        assert consumer.read_response() is None
        wait_until(lambda: total(spread, "blocked_commands") == 1)
        run(f"RPUSH {key} job")
        assert consumer.read_response() == [key.encode(), b"job"]
    consumer.disconnect()
    wait_until(lambda: total(spread, "blocked_keys") == 0)


def test_polls_do_not_wake_the_other_workers(spread, run):
    polls, batches = 50, total(spread, "batches")
    for _ in range(polls):
        run(f"BRPOP {KEYS} 0.001")
    # Each poll is one batch. To cancel its two watches would take two more.
    assert total(spread, "batches") - batches < 2.5 * polls
