"""Input past a limit of docs/reference/compatibility.md gets an error that names the limit."""

import contextlib

import pytest
import redis

from tests.resp.conftest import Wire

LONG = "x" * 70_000
COMMANDS = {
    "key": (["SET", LONG, 1], "65536 bytes"),
    "key of a collection": (["SADD", LONG, LONG], "65536 bytes"),
    "new name": (["RENAME", "text", LONG], "65536 bytes"),
    "reserved key": (["SET", b"\xffP\0\xff", 1], "ff 50 00 ff"),
    "group": (["XGROUP", "CREATE", "stream", LONG, 0], "65500 bytes"),
    "group of a new stream": (["XGROUP", "CREATE", "new", LONG, 0, "MKSTREAM"], "65500 bytes"),
    "consumer": (["XREADGROUP", "GROUP", "group", LONG, "STREAMS", "stream", ">"], "65500 bytes"),
    "random elements": (["SRANDMEMBER", "set", -2_000_000], "1048576"),
    "LCS": (["LCS", "text", "text"], "134217728"),
    "database": (["SELECT", 16], "DB index is out of range"),
}
SCRIPTS = {
    "text": ("--" + "x" * (1 << 20), "1048576 bytes"),
    "memory": ("return #string.rep('x', 100e6)", "64 MB"),
    "values": ("local t = {} for n = 1, 1000001 do t[n] = n end return t", "1000000"),
    "result": ("local t, s = {}, string.rep('x', 1e6) for n = 1, 70 do t[n] = s end return t", "64 MB"),
    "levels": ("local t = {} for n = 1, 200 do t = {t} end return t", "100 levels"),
    "arguments": (
        "local t, s = {}, string.rep('x', 1e6) for n = 1, 70 do t[n] = s end redis.call('DEL', unpack(t))",
        "64 MB",
    ),
}


@pytest.fixture
def client(instance):
    with redis.Redis(port=instance.resp_port, socket_timeout=120) as found:
        found.flushall()
        yield found


@pytest.mark.parametrize(
    "before", [[], ["EVAL", "redis.call(unpack(ARGV))", 0]], ids=["alone", "in a script"]
)
@pytest.mark.parametrize("limit", COMMANDS)
def test_a_command_past_a_limit_changes_nothing(client, limit, before):
    command, message = COMMANDS[limit]
    client.set("text", LONG)
    client.sadd("set", "a")
    client.xadd("stream", {"a": 1})
    client.xgroup_create("stream", "group", 0)
    dumps = {key: client.dump(key) for key in client.scan_iter()}
    with pytest.raises(redis.ResponseError, match=message):
        client.execute_command(*before, *command)
    assert {key: client.dump(key) for key in client.scan_iter()} == dumps


@pytest.mark.parametrize("limit", SCRIPTS)
def test_a_script_past_a_limit(client, limit):
    script, message = SCRIPTS[limit]
    with pytest.raises(redis.ResponseError, match=message):
        client.eval(script, 0)


@pytest.mark.slow
def test_a_command_has_millions_of_arguments(instance, client):
    client.mset({"a": 1, "b": 2})
    with contextlib.closing(Wire(instance.resp_port)) as wire:
        wire.socket.settimeout(120)
        wire.ask(b"*1200001\r\n$3\r\nDEL\r\n" + b"$1\r\na\r\n$1\r\nb\r\n" * 600_000, b":2\r\n")
        assert b"at most 8388608 arguments" in wire.send(b"*8388609\r\n").rest()
