"""Blocking commands that wait in the worker, sent as PARK frames."""

import os
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import count

import pytest

import shmcache
from cli.replication import relay_call
from shmcache import _engine
from shmcache.errors import ResponseError, ShmcacheError
from shmcache.protocol.wire import codec, frames
from tests.replication.pairs import pair, wait_caught_up
from tests.server.test_units import A, B, C, line_to
from tests.support.instance import running_instance, wait_until
from tests.support.signals import suspend
from tests.support.wire import wire

WAITS = object()
numbers = count(1)


def plain(result):
    if isinstance(result, list):
        return [plain(item) for item in result]
    if isinstance(result, ShmcacheError):
        return result.code if isinstance(result, ResponseError) else type(result).__name__
    return result.decode() if isinstance(result, bytes) else result


class Caller:
    """One line to a worker."""

    def __init__(self, instance, shard=0, options=b""):
        self.line, self.options, self.replies, self.commands = line_to(instance, shard), options, {}, {}

    def send(self, commands, flags=0):
        number = next(numbers)
        flags |= frames.OPTIONS if self.options else 0
        self.line.send(
            frames.pack_header(flags, 0, 0, number), self.options + codec.encode_commands(commands)
        )
        return number

    def reply(self, number):
        while number not in self.replies:
            header, payload = wait_until(self.line.wait, 30)
            is_refused = header[1] & frames.ERROR
            reply = [codec.decode_error(payload)] if is_refused else codec.decode_results(payload)
            self.replies[frames.request_id_of(header)] = plain(reply)
        return self.replies[number]

    def result(self, number):
        """As every sender, it repeats a frame that a busy shard has made fail."""
        while (result := self.reply(number)[-1]) == "UNAVAILABLE":
            number = self.park(self.commands[number])
        return result

    def run(self, *commands, flags=0):
        return self.reply(self.send([command.split() for command in commands], flags))

    def peek(self, number):
        """The result, if it precedes the reply to a later frame."""
        self.run("PING", flags=frames.READ_ONLY)
        return self.replies.get(number, [WAITS])[-1]

    def park(self, command):
        number = self.send([["PARK"], command.split()])
        self.commands[number] = command
        return number

    def wait(self, command):
        while (result := self.peek(number := self.park(command))) == "UNAVAILABLE":
            pass
        assert result is WAITS
        return number


def counted(instance):
    """Blocked commands and awaited keys."""
    stats = []
    for shard in instance.snapshot().shards:
        with wire(shard.endpoints[0]) as worker:
            stats.append(worker.control("stats"))
    return sum(one["blocked_commands"] for one in stats), sum(one["blocked_keys"] for one in stats)


@pytest.fixture(scope="module", params=[1, 3], ids=["one worker", "three workers"])
def started(request):
    with running_instance(workers=request.param, memory="96MB") as found:
        yield found


@pytest.fixture
def client(started):
    with shmcache.connect(started.url, decode_responses=True) as found:
        wait_until(lambda: counted(started) == (0, 0))
        found.flushall()
        yield found


@pytest.fixture(params=[b"", b"\x80"], ids=["engine", "through Python"])
def caller(request, started, client):
    found = Caller(started, options=request.param)
    yield found
    found.line = None


def test_waiters_are_served_in_order_before_the_next_unit(caller, started):
    waits = [caller.wait(f"BRPOP {B} 0") for _ in range(4)]
    assert counted(started) == (4, 1)
    assert caller.run(f"RPUSH {B} a", f"RPUSH {B} b", f"LLEN {B}") == [1, 1, 0]
    assert caller.run("MULTI 3", f"RPUSH {B} c", f"RPUSH {B} d e", f"LLEN {B}", f"LLEN {B}")[-2:] == [3, 1]
    assert [caller.reply(number) for number in waits] == [["OK", [B, element]] for element in "abed"]
    assert caller.result(caller.park(f"BRPOP {B} 0")) == [B, "c"]


def test_scripts_and_other_coordinators_serve_before_they_reply(started, client):
    last = Caller(started, len(started.snapshot().shards) - 1)
    first, second = last.wait(f"BLPOP {A} 0"), last.wait(f"BLPOP {A} 0")
    assert client.eval("redis.call('RPUSH', KEYS[1], 'x'); return redis.call('LLEN', KEYS[1])", 1, A) == 1
    assert last.result(first) == [A, "x"]
    client.rpush(B, "y")
    client.rename(B, A)
    assert not client.exists(A)
    assert last.result(second) == [A, "y"]


@pytest.mark.parametrize("key", [B, A], ids=["own shard", "last shard"])
def test_each_kind_of_command_is_served_by_its_own_type(caller, client, started, key):
    pops = [caller.wait(f"BLPOP {B}1 {key} {key} 0"), caller.wait(f"BLMPOP 0 2 {B}1 {key} RIGHT COUNT 2")]
    ranks = [caller.wait(f"BZPOPMIN {B}2 {key} 0"), caller.wait(f"BZMPOP 0 2 {key} {B}2 MAX")]
    client.set(key, "text")
    assert caller.result(caller.park(f"BLPOP {B}1 {key} 0")) == "WRONGTYPE"
    client.delete(key)
    client.zadd(key, {"a": 1, "b": 2})
    assert [caller.result(number) for number in ranks] == [[key, "a", "1"], [key, [["b", "2"]]]]
    client.set(f"{B}1", "text")
    client.rpush(key, 1, 2, 3, 4)
    assert [caller.result(number) for number in pops] == [[key, "1"], [key, ["4", "3"]]]
    wait_until(lambda: counted(started) == (0, 0))


@pytest.mark.parametrize(("source", "middle"), [(B, f"{B}1"), (B, A), (A, B)])
def test_moves_form_chains(caller, client, source, middle):
    last = caller.wait(f"BLPOP {B}end 0")
    second = caller.wait(f"BLMOVE {middle} {B}end LEFT LEFT 0")
    refused = caller.wait(f"BRPOPLPUSH {source} {B}text 0")
    first = caller.wait(f"BRPOPLPUSH {source} {middle} 0")
    client.set(f"{B}text", 1)
    client.rpush(source, "x")
    results = [caller.result(number) for number in (refused, first, second, last)]
    assert results == ["WRONGTYPE", "x", "x", [f"{B}end", "x"]]
    assert client.keys() == [f"{B}text"]


def test_a_wait_ends_by_timeout_unpark_or_the_end_of_its_line(caller, client, started):
    began = time.monotonic()
    assert caller.result(caller.park(f"BLPOP {B} {A} 0.03")) is None
    assert caller.result(caller.park(f"XREAD BLOCK 30 STREAMS {B} $")) is None
    assert time.monotonic() - began >= 0.06
    number, other = caller.wait(f"BLPOP {B} {A} 0"), Caller(started)
    other.wait(f"BLPOP {B} {C} 0")
    assert other.run(f"UNPARK {number}") == [0]
    assert caller.run(f"UNPARK {number}", f"UNPARK {number}", flags=frames.READ_ONLY) == [1, 0]
    assert caller.result(number) is None
    other.line = None
    wait_until(lambda: counted(started) == (0, 0))
    assert caller.run(f"RPUSH {B} x", f"LLEN {B}") == [1, 1]


def test_commands_that_cannot_wait_are_answered_at_once(caller):
    for command, result in {
        f"BLPOP {B} -1": "ERR",
        f"BLMOVE {B} {A} LEFT LEFT x": "ERR",
        f"BLMPOP 0 0 {B} LEFT": "ERR",
        f"BLMPOP 0 9 {B} LEFT": "ERR",
        f"BZMPOP 0 2 {B} {A} SIDEWAYS": "ERR",
        "BLPOP 0": "ERR",
        f"XREAD BLOCK 0 STREAMS {B} >": "ERR",
        f"XREADGROUP GROUP g c BLOCK 0 STREAMS {B} >": "NOGROUP",
        f"XREAD STREAMS {B} $": None,
        f"GET {B}": None,
    }.items():
        assert caller.result(caller.park(command)) == result, command


@pytest.mark.parametrize("key", [B, A], ids=["own shard", "last shard"])
def test_an_entry_reaches_every_reader_and_one_consumer_of_each_group(caller, client, key):
    client.xadd(key, {"n": 1}, id=1)
    for stream in (key, f"{B}1"):
        for group in "gh":
            client.xgroup_create(stream, group, mkstream=True)
    readers = [caller.wait(f"XREAD BLOCK 0 STREAMS {B}1 {key} + $") for _ in range(2)]
    readers += [caller.wait(f"XREADGROUP GROUP {group} c BLOCK 0 STREAMS {B}1 {key} > >") for group in "gh"]
    later = [
        caller.wait(f"XREADGROUP GROUP g d BLOCK 0 STREAMS {B}1 {key} > >"),
        caller.wait(f"XREAD BLOCK 0 STREAMS {key} {B}1 2 0"),
    ]
    for number, waits in ((2, readers), (3, later)):
        client.xadd(key, {"n": number}, id=number)
        for wait in waits:
            assert caller.result(wait) == [[key, [[f"{number}-0", ["n", str(number)]]]]]


def test_xread_reports_all_streams_that_a_unit_wrote(caller):
    number = caller.wait(f"XREAD BLOCK 0 STREAMS {B}1 {B}2 {B}3 $ $ +")
    caller.run("MULTI 2", f"XADD {B}3 1 n 1", f"XADD {B}1 1 n 1")
    assert [stream for stream, _ in caller.result(number)] == [f"{B}1", f"{B}3"]


@pytest.mark.parametrize("key", [B, A], ids=["own shard", "last shard"])
def test_a_consumer_is_told_when_its_stream_or_group_is_gone(caller, client, key):
    for command, code in {
        f"XGROUP DESTROY {key} g": "NOGROUP",
        f"DEL {key}": "UNBLOCKED",
        f"SET {key} 1": "UNBLOCKED",
        f"PEXPIRE {key} 1": "UNBLOCKED",
        "FLUSHALL": "UNBLOCKED",
        "FLUSHDB SWEEP 0 1": "UNBLOCKED",
    }.items():
        client.flushall()
        for stream in (key, f"{B}1"):
            client.xgroup_create(stream, "g", mkstream=True)
        number = caller.wait(f"XREADGROUP GROUP g c BLOCK 0 STREAMS {B}1 {key} > >")
        wait_until(lambda command=command: caller.run("PING", command)[1] != "UNAVAILABLE")
        assert caller.result(number) == code, command


def test_competing_consumers_get_each_element_once(started, client):
    """Waiters in every shard compete for the last key."""
    shards = len(started.snapshot().shards)

    def consume(first):
        caller, taken = Caller(started, first % shards), []
        while (result := caller.result(caller.park(f"BLPOP {' '.join([B, C, A][first:])} 0"))) != [A, "end"]:
            taken.append(int(result[1]))
        return taken

    with ThreadPoolExecutor(6) as pool:
        consumers = [pool.submit(consume, number % 3) for number in range(6)]
        for number in range(300):
            client.rpush([B, C, A][number % 3], number)
        wait_until(lambda: not client.exists(A, B, C), 30)
        client.rpush(A, *["end"] * 6)
        assert sorted(number for one in consumers for number in one.result(30)) == [*range(300)]


@pytest.mark.parametrize("started", [1], indirect=True)
def test_the_memory_of_waiters_is_limited(started, client):
    caller, group = Caller(started), "g" * 50_000
    client.xgroup_create(B, group, mkstream=True)
    # Each place in a queue is charged three times the group's name.
    places = _engine.PARKED_BYTES_MAX // (5 * len(group))
    command = f"XREADGROUP GROUP {group} c BLOCK 0 STREAMS {f'{B} ' * places} {'> ' * places}"
    number = caller.wait(command)
    assert caller.result(caller.park(command)) == "LIMIT"
    caller.run(f"UNPARK {number}")
    caller.wait(command)


def test_waiters_are_told_to_repeat_when_a_worker_stops_or_dies():
    with running_instance(workers=3, memory="96MB") as instance:
        caller = Caller(instance)
        local, remote = caller.wait(f"BLPOP {B} 0"), caller.wait(f"BLPOP {B} {A} 0")
        instance.wait_healed(2, instance.kill_worker(2))
        assert caller.reply(remote) == ["OK", "UNAVAILABLE"]
        assert caller.peek(local) is WAITS
        instance.stop()
        assert caller.reply(local) == ["OK", "UNAVAILABLE"]


def test_a_served_pop_waits_for_the_disk(tmp_path):
    options = {"data_dir": str(tmp_path), "aof": "always", "ephemeral": False}
    with running_instance(workers=3, memory="96MB", **options) as instance:
        caller, keeper = Caller(instance), instance.child_pid("keeper")
        caller.run(f"SET {B}text 1")
        waits = [caller.wait(f"BLPOP {B} 0"), caller.wait(f"BLPOP {B}1 {A} 0")]
        last = Caller(instance, 2)
        suspend(keeper)
        try:
            caller.send([["RPUSH", B, "x"]])
            last.send([["RPUSH", A, "y"]])
            wait_until(lambda: counted(instance) == (0, 0))
            assert caller.peek(waits[0]) is WAITS
            assert caller.peek(waits[1]) in (WAITS, "UNAVAILABLE")
        finally:
            os.kill(keeper, signal.SIGCONT)
        assert [caller.result(number) for number in waits] == [[B, "x"], [A, "y"]]


def test_a_served_pop_waits_for_replicas_and_a_replica_serves_readers():
    with pair({"workers": 1}, {"relay_listen": "tcp://127.0.0.1:0"}) as (one, two):
        wait_caught_up(two)
        writer, reader = Caller(one), Caller(two)
        # The engine holds the second reply of each, since it has learned the options by then.
        for replicas, expected in 2 * [(1, [B, "x"]), (2, "NotReplicated")]:
            timeout_ms = 30_000 if replicas == 1 else 20
            caller = Caller(
                one, options=codec.encode_options({"ack": replicas, "ack_timeout_ms": timeout_ms})
            )
            number = caller.wait(f"BLPOP {B} 0")
            writer.run(f"RPUSH {B} x")
            assert caller.result(number) == expected
            caller.run(f"SET {B}1 1")
        number = reader.wait(f"XREAD BLOCK 0 STREAMS {B} $")
        writer.run(f"XADD {B} 1 n 1")
        assert reader.result(number) == [[B, [["1-0", ["n", "1"]]]]]
        assert reader.result(reader.park(f"BLPOP {B}2 0")) == "READONLY"

        pop, read = writer.wait(f"BLPOP {B}2 0"), writer.wait(f"XREAD BLOCK 0 STREAMS {B} $")
        relay_call(one.name, "switchover", {"to": two.name}, 30)
        assert writer.result(pop) == "UNBLOCKED"
        assert writer.peek(read) is WAITS
