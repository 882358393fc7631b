"""Only `--memory` decides whether a write fits. The shards of its keys do not matter."""

import contextlib
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest
import redis

import shmcache
from shmcache._engine import taken_bytes_max
from shmcache.errors import OutOfMemory
from tests.cache.test_views import is_shared
from tests.support.instance import wait_until
from tests.support.memory_oracle import (
    FORMS,
    blocked_move,
    evicted,
    execute,
    headers,
    patient_instance,
    redis_client,
    shard_table,
    tag_of,
    taken_bytes,
)
from tests.support.room import MB, PATIENCE_S, total
from tests.support.signals import stopped
from tests.support.tiers import scaled

HERE, THERE = tag_of(0, 8), tag_of(7, 8)
"""Hash tags of the first and the last shard."""
ELEMENT = bytes(MB // 4 - 200)


@contextlib.contextmanager
def evicting_nothing(instance):
    before = evicted(instance)
    try:
        with shmcache.connect(instance.url, timeout=PATIENCE_S) as client:
            yield client
        assert evicted(instance) == before
    finally:
        print(shard_table(instance))


def empty(instance):
    with shmcache.connect(instance.url, timeout=PATIENCE_S) as client:
        client.flushall()
    wait_until(lambda: sum(shard["used_bytes"] for shard in headers(instance)) < MB, PATIENCE_S)


def push(client, key, megabytes):
    for _ in range(megabytes):
        length = client.rpush(key, *[ELEMENT] * 4)
    assert length == 4 * megabytes
    return length


def await_housekeeping(instance):
    """A shard above its limit evicts at a later tick."""
    wait_until(
        lambda: all(shard["used_bytes"] <= shard["limit_bytes"] for shard in headers(instance)), PATIENCE_S
    )


class TestWithRoom:
    @pytest.fixture(scope="class")
    @classmethod
    def started(cls):
        with patient_instance(8, 64 * MB) as instance:
            yield instance

    @pytest.fixture
    def client(self, started):
        empty(started)
        with evicting_nothing(started) as client:
            yield client

    @pytest.mark.parametrize(
        ("shard", "way"), list(enumerate(["mset", "multi", "script", "copy", "blocked"], 1))
    )
    def test_a_write_keeps_the_list_in_its_shard(self, started, client, shard, way):
        queue, target, value = tag_of(shard, 8) + "queue", tag_of(shard, 8), bytes(4 * MB)
        length = push(client, queue, 5)
        if way == "mset":
            client.mset({HERE: 1, target: value})
        elif way == "copy":
            client.set(HERE, value)
            client.copy(HERE, target)
        elif way == "blocked":
            blocked_move(client, started, HERE, target, value)
        else:
            execute(client, way, [("SET", HERE, 1), ("SET", target, value)], [HERE, target])
        await_housekeeping(started)
        assert (client.llen(queue), client.exists(target)) == (length, 1)

    @pytest.mark.slow_after_first
    @pytest.mark.parametrize("way", ["alone", "multi", "script", "undeclared"])
    def test_the_memory_of_a_deleted_list_is_free_at_once_without_the_supervisor(self, started, client, way):
        push(client, tag_of(3, 8), 40)
        length = push(client, THERE + "queue", 5)
        commands = [("INCR", HERE), *(("SETRANGE", f"{THERE}{number}", 10 * MB, "x") for number in range(4))]
        keys = [] if way == "undeclared" else [command[1] for command in commands]
        with stopped(started.pid):
            client.unlink(tag_of(3, 8))
            replies = execute(client, way if keys else "script", commands, keys)
        assert (replies, client.llen(THERE + "queue")) == ([1, *[10 * MB + 1] * 4], length)
        assert taken_bytes(started) <= 8 * taken_bytes_max(8 * MB)

    def test_xreadgroup_delivers_all_entries_right_after_a_deletion(self, client):
        """The consumer's long name makes the pending entries take about 20 MB."""
        client.eval("for id = 1, 5000 do redis.call('XADD', KEYS[1], id, 'a', 1) end", 1, THERE)
        client.xgroup_create(THERE, "group", 0)
        client.setrange(HERE, 45 * MB, "x")
        client.delete(HERE)
        client.xreadgroup("group", "c" * 3900, {THERE: ">"})
        assert client.xpending(THERE, "group")["pending"] == 5000

    def test_statistics_show_the_free_memory_as_part_of_the_limits(self, started, client):
        """Dashboards divide the used memory by the sum of the limits."""
        push(client, THERE, 12)
        wait_until(lambda: 63 * MB < total(started, "memory_bytes") <= 64 * MB, PATIENCE_S)

    def test_a_renamed_list_survives_the_next_write(self, started, client):
        length = push(client, HERE, 9)
        assert client.rename(HERE, THERE) and client.set(THERE + "tiny", 1)
        await_housekeeping(started)
        assert client.llen(THERE) == length


@pytest.mark.slow
def test_a_long_queue_survives_mset_and_rename():
    """`--long` uses the default of 1 GB."""
    part = scaled(4, 1)
    with patient_instance(8, 1024 * MB // part) as instance, evicting_nothing(instance) as client:
        length = push(client, THERE, 90 // part)
        client.mset({HERE: 1, THERE + "value": bytes(40 * MB // part)})
        assert client.llen(THERE) == length
        empty(instance)
        length = push(client, THERE, 200 // part)
        assert client.rename(THERE, HERE)
        await_housekeeping(instance)
        assert client.llen(HERE) == length


@pytest.mark.slow
def test_a_blocked_move_gets_more_freed_memory_than_the_overdraft():
    source, other, target = (tag_of(shard, 3) for shard in range(3))
    with patient_instance(3, 128 * MB) as instance, evicting_nothing(instance) as client:
        client.rpush(source + "new", bytes(52 * MB))
        client.setrange(other, 55 * MB, "x")
        with ThreadPoolExecutor(1) as pool:
            move = pool.submit(client.blmove, source, target, PATIENCE_S, "LEFT", "RIGHT")
            wait_until(lambda: total(instance, "blocked_commands"), PATIENCE_S)
            client.delete(other)
            client.rename(source + "new", source)
            assert len(move.result()) == 52 * MB


@pytest.mark.slow
def test_views_of_one_shard_may_take_a_quarter_of_the_memory():
    part = scaled(8, 1)
    value = np.ones(35 * MB // part, np.uint8)
    with patient_instance(4, 512 * MB // part) as instance, contextlib.ExitStack() as stack:
        cache = stack.enter_context(shmcache.Cache(instance.url, when_down="raise", timeout=PATIENCE_S))
        views = []

        def is_counted():
            return max(shard["viewed_bytes"] for shard in headers(instance)) >= len(views) * value.nbytes

        for number in range(3):
            cache.set(f"{HERE}{number}", value)
            views.append(cache.view(f"{HERE}{number}"))
            assert is_shared(views[-1]), f"view {number} is a copy"
            wait_until(is_counted, PATIENCE_S, "one shard counts all views")


@pytest.mark.slow
def test_a_copy_in_a_full_cache_evicts_in_its_own_shard_and_borrows_the_rest():
    with (
        patient_instance(2, 32 * MB) as instance,
        shmcache.connect(instance.url, timeout=PATIENCE_S) as client,
    ):
        length = push(client, HERE, 11)
        for tag, count in ((HERE, 32), (THERE, 40)):
            client.mset({f"{tag}{number}": ELEMENT for number in range(count)})
        assert client.copy(HERE, HERE + "copy")
        assert (client.llen(HERE), client.llen(HERE + "copy")) == (length, length)


MEMORY_MB, VALUE_MB, SOURCE_MB = 8, 9, 5
SOURCE = HERE + "source"
TOO_LARGE = {
    "string": [
        "SET target value",
        "MSET small 1 target value",
        "APPEND target value",
        f"SETRANGE target {VALUE_MB * MB} x",
        f"SETBIT target {8 * VALUE_MB * MB} 1",
        "COPY source target",
        "BITOP NOT target source",
    ],
    "hash": ["HSET target field value", "HSET target pairs", "COPY source target"],
    "list": [
        "RPUSH target value",
        "RPUSH target elements",
        "RESTORE target 0 dump",
        "COPY source target",
        "SORT source BY nosort STORE target",
    ],
    "set": ["SADD target elements", "SUNIONSTORE target source"],
    "zset": ["ZADD target pairs", "ZUNIONSTORE target 1 source", "ZRANGESTORE target source 0 -1"],
    "stream": ["XADD target * field value"],
}
"""By type. Each command writes VALUE_MB, or copies a source of SOURCE_MB."""


@pytest.mark.slow
class TestWithoutRoom:
    @pytest.fixture(scope="class", params=scaled([2], [1, 2, 4]))
    @classmethod
    def started(cls, request):
        with patient_instance(request.param, MEMORY_MB * MB) as instance:
            yield instance

    @pytest.fixture(scope="class")
    @classmethod
    def arguments(cls):
        elements = [b"%d" % number + ELEMENT for number in range(4 * VALUE_MB)]
        with patient_instance(1, 64 * MB) as instance, evicting_nothing(instance) as client:
            client.rpush("list", *elements)
            dump = client.dump("list")
        pairs = [word for pair in enumerate(elements) for word in pair]
        keys = {"source": [SOURCE], "small": [HERE], "target": [THERE]}
        return keys | {"value": [bytes(VALUE_MB * MB)], "elements": elements, "pairs": pairs, "dump": [dump]}

    @pytest.mark.parametrize(
        ("kind", "line"), [(kind, line) for kind, lines in TOO_LARGE.items() for line in lines]
    )
    def test_a_write_that_cannot_fit_gets_oom_and_evicts_nothing(self, started, arguments, kind, line):
        empty(started)
        command = [part for word in line.split() for part in arguments.get(word, [word])]
        with evicting_nothing(started) as client, redis_client(started.resp_port) as port:
            if kind == "string" and "source" in line:
                client.setrange(SOURCE, SOURCE_MB * MB, "x")
            elif "source" in line:
                name = {"hash": "HSET", "list": "RPUSH", "set": "SADD", "zset": "ZADD"}[kind]
                words = arguments["pairs" if kind in ("hash", "zset") else "elements"]
                client.execute_command(name, SOURCE, *words[: len(words) * SOURCE_MB // VALUE_MB])
            client.mset(dict.fromkeys(range(100, 200), "bystander"))
            keys = client.dbsize()
            for form, way in zip(FORMS, (client, port, port, client), strict=True):
                with pytest.raises((OutOfMemory, redis.OutOfMemoryError)):
                    execute(way, form, [command], [SOURCE, HERE, THERE])
                assert client.dbsize() == keys, form

    @pytest.mark.parametrize("form", ["alone", "multi"])
    @pytest.mark.parametrize("tag", ["", THERE])
    def test_writes_that_cannot_fit_together_get_oom_and_evict_nothing(self, started, tag, form):
        empty(started)
        sets = [("SET", f"{tag}key{number}", ELEMENT) for number in range(4 * VALUE_MB)]
        commands = sets if form == "multi" else [("MSET", *(word for one in sets for word in one[1:]))]
        with evicting_nothing(started) as client:
            client.mset(dict.fromkeys(range(100), "bystander"))
            with pytest.raises(OutOfMemory):
                execute(client, form, commands, [])
            assert client.dbsize() == 100

    def test_a_blocked_move_without_room_for_a_copy_loses_nothing(self, started):
        """It may also succeed, because the data fit afterwards."""
        empty(started)
        with evicting_nothing(started) as client:
            client.mset(dict.fromkeys(range(100, 200), "bystander"))
            with contextlib.suppress(OutOfMemory):
                blocked_move(client, started, HERE, THERE, bytes(SOURCE_MB * MB))
            await_housekeeping(started)
            assert (client.llen(HERE) + client.llen(THERE), client.dbsize()) == (1, 101)
