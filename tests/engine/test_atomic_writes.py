"""Each write is one group of the log, so that a kill, a snapshot or a replica has all of it or nothing."""

import contextlib
import os
import random
import struct
import time

import pytest

from shmcache import _engine
from tests.engine.regions import execute, regions
from tests.engine.releasing import releasing_shard

MEMORY = 4 << 20


@contextlib.contextmanager
def shard(**options):
    with (
        regions() as made,
        contextlib.closing(made.create(**options)) as owner,
        contextlib.closing(_engine.LogTailer(made.log, "test")) as tailer,
    ):

        def logged():
            frames = iter(lambda: tailer.poll_frame(1, made.reader()), None)
            return [frame.records for frame in frames]

        yield owner, logged


def fields(count, value):
    return [word for number in range(count) for word in (f"f{number}", value)]


def fill(owner):
    """Up to the limit. Returns the number of keys."""
    for batch in range(MEMORY // 100_000):
        execute(owner, [("SET", f"fill{batch}.{number}", b"x" * 1000) for number in range(100)])
    return owner.command("DBSIZE")


@pytest.mark.parametrize(
    "command",
    [
        ("HSET", "h", *fields(1500, "new")),
        ("HDEL", "h", *fields(1500, "")[::2]),
        ("HEXPIRE", "h", 99, "FIELDS", 1500, *fields(1500, "")[::2]),
        ("DEL", *(f"k{number}" for number in range(1500))),
    ],
    ids=lambda command: command[0],
)
def test_a_long_command_is_one_group(command):
    with shard(log_bytes=128 << 10) as (owner, logged):
        owner.command("HSET", "h", *fields(300, "old"))
        for write in (("HSET", "h", *fields(1600, "old")), ("MSET", *(f"k{n // 2}" for n in range(3000)))):
            logged()
            owner.command(*write)
        logged()
        owner.command(*command)
        assert len(logged()) == 1


@pytest.mark.parametrize(
    "command",
    ["XADD a MAXLEN 1 * f v", "XREADGROUP GROUP g c STREAMS a b > >", "HDEL h f", "HEXPIRE h 0 FIELDS 1 f"],
)
def test_a_command_of_several_steps_is_one_group(command):
    with shard() as (owner, logged):
        for key in "ab":
            execute(owner, [("XADD", key, "*", "f", "v"), ("XGROUP", "CREATE", key, "g", 0)])
        owner.command("HSETEX", "h", "EX", 99, "FIELDS", 1, "f", "v")
        logged()
        owner.command(*command.split())
        assert len(logged()) == 1


@pytest.mark.slow
def test_a_long_trim_is_not_refused_on_a_nearly_full_dev_shm():
    with releasing_shard() as small:
        for _ in range(60):
            execute(small.owner, [("XADD", "stream", "*", "f", "v")] * 1000)
        small.disk.fill(leave_bytes=1 << 20)
        small.owner.command("XADD", "stream", "MAXLEN", 5, "*", "f", "v")
        assert small.owner.command("XLEN", "stream") == 5


def test_an_expired_key_is_swapped_like_any_other():
    """Its deletion under the old name would take the other database's collection from a replica."""
    with shard() as (owner, logged):
        owner.command("HSET", b"\xffD\x01\xffk", *fields(300, "v"))
        owner.command("SET", "k", "v", "PX", 1)
        logged()
        time.sleep(0.005)
        owner.command("FLUSHDB", "SWEEP", 0, 1)
        assert "expired" not in {record.kind for record in _engine.decode_records(b"".join(logged()))}
        assert (owner.command("HLEN", "k"), owner.command("EXISTS", b"\xffD\x01\xffk")) == (300, 0)


@pytest.mark.parametrize("policy", ["noeviction", "allkeys-lru"])
@pytest.mark.parametrize("write", ["HSET", "COPY", "SET"])
def test_a_value_that_fits_only_in_place_of_the_old_one_is_atomic_and_evicts_little(policy, write):
    long = ("HSET", "a", *fields(1500, b"n" * 700))
    command = {"HSET": long, "COPY": ("COPY", "b", "a", "REPLACE"), "SET": ("SET", "a", b"n" * 1_500_000)}[
        write
    ]
    with shard(memory_bytes=MEMORY, policy=policy, log_bytes=16 << 20) as (owner, logged):
        owner.command(*(("SET", "a", b"o" * 1_500_000) if write == "SET" else long))
        owner.command("HSET", "b", *fields(1500 if write == "COPY" else 1, b"b" * 700))
        keys = 2
        while owner.memory[0] < MEMORY - 150_000:
            owner.command("SET", f"fill{keys}", b"x" * 10_000)
            keys += 1
        logged()
        owner.command(*command)
        (group,) = logged()
        assert {record.kind for record in _engine.decode_records(group)} <= {"set", "changed"}
        assert owner.command("DBSIZE") == keys


@pytest.mark.slow
def test_repeated_replacements_stay_within_the_limit_and_evict_little():
    with shard(memory_bytes=24 << 20, policy="allkeys-lru") as (owner, _):
        owner.command("ZADD", "a", *(word for number in range(15_000) for word in (number, f"{number:0200}")))
        owner.command("COPY", "a", "b")
        while owner.memory[0] < owner.memory[1] - 50_000:
            owner.command("SET", f"fill{owner.memory[0]}", bytes(1000))
        keys = owner.command("DBSIZE")
        for _ in range(30):
            owner.command("COPY", "a", "b", "REPLACE")
        assert (owner.command("DBSIZE") > 0.98 * keys, owner.memory[0] <= owner.memory[1]) == (True, True)


def test_a_swap_succeeds_in_a_full_cache():
    with shard(memory_bytes=MEMORY, policy="noeviction") as (owner, _):
        keys = fill(owner)
        assert owner.command("FLUSHDB", "SWEEP", 0, 1) == "OK"
        assert owner.command("EXISTS", "fill0.0") == 0
        assert owner.command("FLUSHDB", "SWEEP", 0, 1) == "OK"
        assert (owner.command("DBSIZE"), owner.command("EXISTS", "fill0.0")) == (keys, 1)


@pytest.mark.parametrize(("keys", "fits"), [(3500, True), (4000, False)])
def test_a_swap_leaves_no_more_data_than_a_start_can_load(keys, fits):
    with shard(memory_bytes=64 << 20, policy="noeviction") as (owner, _):
        # With the prefix of database 1, these need the next size class.
        for number in range(keys):
            owner.command("SET", f"{number:08}", bytes(16_360))
        with contextlib.nullcontext() if fits else pytest.raises(_engine.CommandError, match="OOM"):
            owner.command("FLUSHDB", "SWEEP", 0, 1)
        assert owner.command("EXISTS", *(f"{number:08}" for number in range(keys))) == (0 if fits else keys)


def test_a_swap_with_a_name_that_would_be_too_long_changes_nothing():
    with shard() as (owner, logged):
        owner.command("MSET", "a", 1, "k" * 65536, 2)
        logged()
        with pytest.raises(_engine.CommandError, match="longer"):
            owner.command("FLUSHDB", "SWEEP", 0, 1)
        assert (logged(), owner.command("GET", "a")) == ([], b"1")


@pytest.mark.parametrize(
    "sweep", [("FLUSHALL", "SWEEP"), ("FLUSHDB", "SWEEP", 1), ("FLUSHDB", "SWEEP", 0, 1)]
)
def test_the_first_group_of_a_sweep_is_all_of_it(sweep):
    names = [
        prefix + name for prefix in (b"", b"\xffD\x01\xff", b"\xffD\x02\xff") for name in (b"a", b"b", b"c")
    ]

    def state(owner):
        return [owner.command("HGETALL", name) for name in names]

    with shard() as (primary, logged), shard() as (replica, _):
        replica.configure(replica=True)
        for number in (0, 1, 4, 5, 6):
            primary.command("HSET", names[number], *fields(300 if number % 2 else 1, number))
        replica.apply(b"".join(logged()))
        before = state(primary)
        primary.command(*sweep)
        for group in logged():
            replica.apply(group)
            assert state(replica) == state(primary) != before
        replica.verify()


def test_merged_logs_keep_transactions_in_one_step_and_each_log_in_order():
    chance, moment = random.Random(83), 1 << 60
    table = struct.pack(f"<{_engine.SLOT_COUNT}H", *(slot % 3 for slot in range(_engine.SLOT_COUNT)))
    with shard() as first, shard() as second:
        owners, writes = (first[0], second[0]), []
        for number in range(300):
            logs = chance.choice(((0,), (1,), (0, 1)))
            writes.append(
                {b"%d.%d.%d" % (number, log, at) for log in logs for at in range(chance.randint(1, 2))}
            )
            moment += chance.choice((2048, 30 << 16))
            for log in logs:
                owners[log].begin_group()
                for key in sorted(key for key in writes[-1] if key.split(b".")[1] == b"%d" % log):
                    owners[log].command("SET", key, b"v" * chance.choice((1, 1, 9000)))
                owners[log].prepare_group(moment, 0, *((moment, [0, 1]) if len(logs) > 1 else ()))
                owners[log].commit_prepared()
        frames = [(log, group) for log, (_, logged) in enumerate((first, second)) for group in logged()]
    splitter, found = _engine.RecordSplitter(table, 3), {}
    for number, (stamp, parts) in enumerate(splitter.merge(frames, 0)):
        for own, records in parts:
            unit = (number,) if stamp else (number, own)
            found |= {record.key: unit for record in _engine.decode_records(records)}
    assert found.keys() == set().union(*writes)
    assert all(len({found[key] for key in keys}) == 1 for keys in writes)
    for log in (b"0", b"1"):
        steps = [found[key][0] for keys in writes for key in keys if key.split(b".")[1] == log]
        assert steps == sorted(steps)
    assert {len(unit) for unit in found.values()} == {1, 2}
    assert len(splitter.merge(frames, moment + 9)) == 1


def test_a_large_group_is_freed_once_tailers_and_replicas_have_it():
    with regions() as made, contextlib.closing(made.create(log_bytes=128 << 10)) as owner:
        sizes = {}
        with contextlib.closing(_engine.LogTailer(made.log, "relay")) as relay:
            for is_acknowledged in (False, True):
                for _ in range(4):
                    relay.keep_for_replicas(owner.log_position if is_acknowledged else 0)
                    owner.command("MSET", *fields(2000, "v"))
                sizes[is_acknowledged] = os.fstat(made.log).st_size - (132 << 10)
    assert sizes[False] >= 3 * sizes[True] > 0
