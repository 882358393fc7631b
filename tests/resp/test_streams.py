"""Waiting for entries of streams: nobody takes them from the others, but within a group each goes to one."""

from collections.abc import Callable

import pytest
import redis

from .conftest import Wire
from .test_blocking import blocked, reply, waits  # noqa: F401  (a fixture)


def entries(*found: tuple[str, int]) -> bytes:
    """Of the stream x, each with one field."""
    rows = b"".join(b"*2\r\n" + b"$%d\r\n%b\r\n" % (len(id_), id_.encode()) + reply("n", n) for id_, n in found)
    return b"*1\r\n*2\r\n$1\r\nx\r\n*%d\r\n" % len(found) + rows


def test_all_who_read_get_what_comes(client: redis.Redis, waits: Callable[..., Wire]) -> None:  # noqa: F811
    client.xadd("x", {"n": 1}, id=1)
    new = [waits("XREAD", "BLOCK", 0, "STREAMS", "x", "$") for _ in range(3)]
    later = waits("XREAD", "BLOCK", 0, "STREAMS", "none", "x", "$", "5")
    client.xadd("x", {"n": 2}, id=2)
    expected = entries(("2-0", 2))
    assert [one.read(len(expected)) for one in new] == [expected] * 3
    assert blocked(client) == 1
    client.xadd("x", {"n": 6}, id=6)
    expected = entries(("6-0", 6))
    assert later.read(len(expected)) == expected


def test_a_group_gives_each_entry_to_one(client: redis.Redis, waits: Callable[..., Wire]) -> None:  # noqa: F811
    client.xgroup_create("x", "g", mkstream=True)
    client.xgroup_create("x", "h")
    first, second = (waits("XREADGROUP", "GROUP", "g", name, "BLOCK", 0, "STREAMS", "x", ">") for name in ("bob", "eve"))
    other = waits("XREADGROUP", "GROUP", "h", "bob", "BLOCK", 0, "STREAMS", "x", ">")
    client.xadd("x", {"n": 1}, id=1)
    expected = entries(("1-0", 1))
    assert first.read(len(expected)) == other.read(len(expected)) == expected
    client.xadd("x", {"n": 2}, id=2)
    expected = entries(("2-0", 2))
    assert second.read(len(expected)) == expected
    assert [row["pending"] for row in client.xpending("x", "g")["consumers"]] == [1, 1]


@pytest.mark.parametrize(
    ("command", "error"),
    [
        (("XGROUP", "DESTROY", "x", "g"), b"-NOGROUP the consumer group this client was blocked on no longer exists\r\n"),
        *((end, b"-UNBLOCKED the stream key no longer exists\r\n") for end in (("DEL", "x"), ("SET", "x", 1), ("FLUSHALL",))),
    ],
)
def test_the_end_of_a_group_ends_the_waiting(client: redis.Redis, waits: Callable[..., Wire], command: tuple[str, ...], error: bytes) -> None:  # noqa: F811
    client.xgroup_create("x", "g", mkstream=True)
    one = waits("XREADGROUP", "GROUP", "g", "bob", "BLOCK", 0, "STREAMS", "x", ">")
    client.execute_command(*command)
    assert one.read(len(error)) == error


def test_streams_of_several_shards_are_read_together(client: redis.Redis) -> None:
    """The answers come one after the other."""
    names = [f"x{n}" for n in range(8)]
    for name in names:
        client.xadd(name, {"n": 1}, id=1)
    found = client.xread(dict.fromkeys(names, 0))
    assert [*dict(found)] == [name.encode() for name in names]
    assert not client.xread(dict.fromkeys(names, "$"), block=20)


@pytest.mark.parametrize("script", ["return redis.call('XREAD', 'STREAMS', KEYS[1], 0)", "return redis.call('XRANGE', KEYS[1], '-', '+')"])
def test_scripts_read_without_waiting(client: redis.Redis, script: str) -> None:
    client.xadd("x", {"n": 1}, id=1)
    assert b"1-0" in str(client.eval(script, 1, "x")).encode()
    assert client.eval("return redis.call('XREAD', 'BLOCK', 0, 'STREAMS', KEYS[1], '$')", 1, "x") is None


def test_options_in_any_order(client: redis.Redis, waits: Callable[..., Wire]) -> None:  # noqa: F811
    """Also a group that is called as a word of the command is."""
    client.xgroup_create("x", "streams", mkstream=True)
    one = waits("XREADGROUP", "BLOCK", 0, "COUNT", 1, "GROUP", "streams", "streams", "STREAMS", "x", ">")
    client.xadd("x", {"n": 1}, id=1)
    expected = entries(("1-0", 1))
    assert one.read(len(expected)) == expected
    assert client.command_getkeys("XREADGROUP", "COUNT", 1, "GROUP", "streams", "a", "STREAMS", "b", ">") in (["b"], [b"b"])
    with pytest.raises(redis.ResponseError, match="meaningless"):
        client.execute_command("XREADGROUP", "GROUP", "streams", "bob", "BLOCK", 10, "STREAMS", "x", "$")


def test_a_consumer_loses_nothing_by_a_key_without_its_group(client: redis.Redis) -> None:
    """The keys may be in several shards."""
    names = [f"x{n}" for n in range(6)]
    for name in names:
        client.xadd(name, {"n": 1}, id=1)
    for name in names[:-1]:
        client.xgroup_create(name, "g", id=0)
    read = 0
    for _ in range(20):
        try:
            read += len(client.xreadgroup("g", "bob", dict.fromkeys(names, ">"), noack=True))
        except redis.ResponseError as error:
            assert "NOGROUP" in str(error)
            break
    lag = sum(client.xinfo_groups(name)[0]["lag"] for name in names[:-1])
    assert read + lag == len(names) - 1
