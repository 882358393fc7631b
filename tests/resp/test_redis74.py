"""What came to Redis between 7.0, with which the other tests compare, and 7.4, which the port says that it is."""

import contextlib
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import redis

from tests.support.instance import RunningInstance, running_instance

from .conftest import Wire


@pytest.fixture(scope="module")
def instance(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningInstance]:
    folder = tmp_path_factory.mktemp("data")
    with running_instance(workers=1, memory="64MB", resp="127.0.0.1:0", data_dir=str(folder), aof="everysec") as running:
        yield running


@pytest.fixture
def client(instance: RunningInstance) -> Iterator[redis.Redis]:
    with redis.Redis(port=instance.resp_port) as found:
        found.flushall()
        yield found


def test_xread_gives_the_last_entry(client: redis.Redis):
    for number in range(3):
        client.xadd("s", {"n": number}, id=f"{number + 1}-0")
    assert client.xread({"s": "+", "none": "+"}) == [[b"s", [(b"3-0", {b"n": b"2"})]]]
    client.xdel("s", "3-0")
    assert client.xread({"s": "+"}, count=5) == [[b"s", [(b"2-0", {b"n": b"1"})]]]
    client.xtrim("s", maxlen=0)
    assert client.xread({"s": "+"}) == []


def test_xread_waits_where_there_is_no_last_entry(instance: RunningInstance, client: redis.Redis):
    with redis.Redis(port=instance.resp_port, protocol=2) as waiting:
        connection = waiting.connection_pool.get_connection()
        connection.send_command("XREAD", "BLOCK", 10_000, "STREAMS", "s", "+")
        while not client.info("clients")["blocked_clients"]:
            pass
        client.xadd("s", {"a": 1}, id="7-0")
        assert connection.read_response() == [[b"s", [[b"7-0", [b"a", b"1"]]]]]
        waiting.connection_pool.release(connection)


def test_wrong_ranges_of_bits_are_told_without_a_key(client: redis.Redis):
    for words in ("BITCOUNT none x y", "BITCOUNT none 0 1 FOO", "BITCOUNT none -1 -2 FOO", "BITPOS none 1 x", "BITPOS none 1 0 1 FOO"):
        with pytest.raises(redis.ResponseError, match=r"not an integer|syntax error"):
            client.execute_command(*words.split())


def test_waitaof_tells_when_writes_are_on_the_disk(instance: RunningInstance, client: redis.Redis):
    client.set("k", "v")
    assert client.waitaof(1, 0, 10_000) == [1, 0]
    assert client.waitaof(1, 1, 10)[1] == 0
    assert client.waitaof(0, 0, 0) in ([0, 0], [1, 0])
    for words in ((2, 0, 0), (0, -1, 0), (1, 0, -1)):
        with pytest.raises(redis.ResponseError):
            client.waitaof(*words)


def test_waitaof_needs_an_append_only_file(tmp_path: Path):
    with running_instance(workers=1, memory="64MB", resp="127.0.0.1:0") as instance, redis.Redis(port=instance.resp_port) as client:
        with pytest.raises(redis.ResponseError, match="appendonly is disabled"):
            client.waitaof(1, 0, 100)
        assert client.waitaof(0, 0, 100) == [0, 0]


def test_cluster_slots_has_a_map_in_resp3(instance: RunningInstance):
    for protocol, metadata in ((2, []), (3, {})):
        with redis.Redis(port=instance.resp_port, protocol=protocol) as client:
            connection = client.connection_pool.get_connection()
            connection.send_command("CLUSTER", "SLOTS")
            assert connection.read_response()[0][2][3] == metadata
            client.connection_pool.release(connection)


def test_small_hashes_keep_the_order_of_their_fields(client: redis.Redis):
    """Up to 512, as `hash-max-listpack-entries` says."""
    fields = [f"{(n * 7919) % 512}".encode() for n in range(512)]
    client.hset("h", mapping=dict.fromkeys(fields, 1))
    assert list(client.hgetall("h")) == fields
    assert client.config_get("hash-max-listpack-entries") == {"hash-max-listpack-entries": "512"}


def test_a_pause_of_writes_holds_back_what_may_write(instance: RunningInstance, client: redis.Redis):
    """A failover is done with it: readers, and commands that are refused anyway, go on; who waits is counted."""
    free: list[tuple[object, ...]] = [("GET", "k"), ("SET", "k"), ("FOO",), ("EVAL_RO", "return 1", 0), ("EVAL", "#!lua flags=no-writes\nreturn 1", 0), ("FUNCTION", "LIST")]
    held: list[tuple[object, ...]] = [("SET", "k", 1), ("EVAL", "return 1", 0), ("PFCOUNT", "k"), ("PUBLISH", "a", "b"), ("FUNCTION", "FLUSH")]
    clients = [redis.Redis(port=instance.resp_port) for _ in (*free, *held)]
    connections = [one.connection_pool.get_connection() for one in clients]
    client.client_pause(60_000, all=False)
    try:
        for connection, words in zip(connections, free + held, strict=True):
            connection.send_command(*words)
        for connection in connections[: len(free)]:
            with contextlib.suppress(redis.ResponseError):
                connection.read_response()
        assert not any(connection.can_read(timeout=0.05) for connection in connections[len(free) :])
        assert client.info("clients")["blocked_clients"] == len(held)
    finally:
        client.client_unpause()
    for connection in connections[len(free) :]:
        with contextlib.suppress(redis.ResponseError):
            connection.read_response()
    assert client.info("clients")["blocked_clients"] == 0
    for one, connection in zip(clients, connections, strict=True):
        one.connection_pool.release(connection)
        one.close()


def told(*words: object) -> bytes:
    """What a subscriber is told, in RESP2; numbers as such."""
    return b"*%d\r\n" % len(words) + b"".join(b":%d\r\n" % word if isinstance(word, int) else b"$%d\r\n%b\r\n" % (len(word), word.encode()) for word in words)


IN_TRANSACTIONS = {
    "SUBSCRIBE a b|SET k 1": [told("subscribe", "a", 1), told("subscribe", "b", 2), b"+OK\r\n"],
    "SUBSCRIBE a|PSUBSCRIBE p*|UNSUBSCRIBE a c|PUNSUBSCRIBE": [
        told("subscribe", "a", 1), told("psubscribe", "p*", 2), told("unsubscribe", "a", 1), told("unsubscribe", "c", 1), told("punsubscribe", "p*", 0),
    ],
    "PUBLISH a 1|SUBSCRIBE a|PUBLISH a 2|ECHO x": [b":0\r\n", told("subscribe", "a", 1), b":1\r\n$1\r\nx\r\n", told("message", "a", "2")],
    "SSUBSCRIBE s|MONITOR|ECHO x": [
        b"-ERR SSUBSCRIBE isn't allowed for a DENY BLOCKING client\r\n", b"-ERR MONITOR isn't allowed for DENY BLOCKING client\r\n", b"$1\r\nx\r\n",
    ],
    "CLIENT REPLY SKIP|ECHO x": [b"$1\r\nx\r\n"],
}  # fmt: skip


@pytest.mark.parametrize("resp", [2, 3])
@pytest.mark.parametrize("commands", IN_TRANSACTIONS)
def test_subscriptions_in_transactions(wire: Callable[[], Wire], resp: int, commands: str):
    """Each channel is told of by itself, in the place of one reply; messages come behind the reply to EXEC."""
    lines = commands.split("|")
    parts = [part.replace(b"*3", b">3") if resp == 3 else part for part in IN_TRANSACTIONS[commands]]
    one = wire().send(b"HELLO %d\r\nECHO end\r\n" % resp)
    read = b""
    while not read.endswith(b"$3\r\nend\r\n"):
        read += one.read(1)
    one.ask("\r\n".join(["MULTI", *lines, "EXEC", ""]).encode(), b"+OK\r\n" + b"+QUEUED\r\n" * len(lines) + b"*%d\r\n" % len(lines) + b"".join(parts))


def test_silent_clients_are_told_of_subscriptions_in_transactions(wire: Callable[[], Wire]):
    expected = told("subscribe", "a", 1) + told("unsubscribe", "a", 0)
    wire().ask(b"CLIENT REPLY OFF\r\nMULTI\r\nSUBSCRIBE a\r\nECHO x\r\nEXEC\r\nUNSUBSCRIBE\r\n", expected)


def test_a_pause_of_writes_lets_scripts_pass_that_do_not_write(instance: RunningInstance, client: redis.Redis):
    """By their names, too, and in transactions."""
    reader, writer = (client.script_load(f"#!lua{flags}\nreturn 1") for flags in (" flags=no-writes", ""))
    client.function_load(
        "#!lua name=paused\nredis.register_function{function_name='reads', callback=function() return 1 end, flags={'no-writes'}}\n"
        "redis.register_function('writes', function() return 1 end)",
        replace=True,
    )
    free = [("EVALSHA", reader.upper(), 0), ("FCALL", "reads", 0), ("EVAL", "#!lua flags=no-writes\nreturn 1", 0)]
    held = [("EVALSHA", writer, 0), ("EVALSHA", "0" * 40, 0), ("FCALL", "writes", 0), ("FCALL", "none", 0)]
    with contextlib.ExitStack() as stack:
        stack.callback(client.function_delete, "paused")

        def connect() -> redis.connection.Connection:
            one = stack.enter_context(redis.Redis(port=instance.resp_port))
            found = one.connection_pool.get_connection()
            stack.callback(one.connection_pool.release, found)
            return found

        # Queued before the pause, and held back with EXEC.
        early = connect()
        for words in (("MULTI",), ("PUBLISH", "a", "b")):
            early.send_command(*words)
            early.read_response()
        waiting = [early, *(connect() for _ in held)]
        client.client_pause(60_000, all=False)
        try:
            for connection, words in zip(waiting, [("EXEC",), *held], strict=True):
                connection.send_command(*words)
            for words in free:
                connection = connect()
                for part in (words, ("MULTI",), words, ("EXEC",)):
                    connection.send_command(*part)
                assert [connection.read_response() for _ in range(4)] == [1, b"OK", b"QUEUED", [1]]
            assert not any(connection.can_read(timeout=0.05) for connection in waiting)
        finally:
            client.client_unpause()
        for connection in waiting:
            with contextlib.suppress(redis.ResponseError):
                connection.read_response()
