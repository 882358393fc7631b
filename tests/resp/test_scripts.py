"""EVAL, SCRIPT, FUNCTION, FCALL on the RESP port, beside a real Redis where there is one."""

import hashlib
import os
import re
import signal
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import closing

import pytest
import redis

from tests.resp.conftest import Wire
from tests.resp.replies import read_reply
from tests.support.instance import RunningInstance, running_instance, wait_until
from tests.support.programs import program_or_skip
from tests.support.real_redis import real_redis
from tests.support.tiers import scaled
from tests.support.timing import CLOCK_SLACK_S, cpu_time_below

COUNT = "return redis.call('INCRBY', KEYS[1], ARGV[1])"


@pytest.fixture(scope="module")
def instance() -> Iterator[RunningInstance]:
    with running_instance(workers=2, resp="127.0.0.1:0", memory="512MB", script_time=700) as found:
        yield found


@pytest.fixture(scope="module")
def original() -> Iterator[redis.Redis]:
    program = program_or_skip("redis-server")
    with real_redis(program) as found:
        yield found.client


@pytest.fixture
def one(instance: RunningInstance) -> Iterator[redis.Redis]:
    with redis.Redis(port=instance.resp_port) as found:
        found.flushall()
        yield found


@pytest.fixture(scope="module")
def patient_instance() -> Iterator[RunningInstance]:
    """For scripts that something else is to end before the time limit does, also on a busy machine."""
    with running_instance(workers=2, resp="127.0.0.1:0", memory="512MB", script_time=60_000) as found:
        yield found


@pytest.fixture(scope="module")
def patient(patient_instance: RunningInstance) -> Iterator[redis.Redis]:
    with redis.Redis(port=patient_instance.resp_port, socket_timeout=None) as client:
        yield client


SCRIPTS = [
    "local a = {} for i = 1, 7990 do a[i] = i end redis.call('rpush', '{s}l', unpack(a)) return {redis.call('llen', '{s}l'), redis.call('lindex', '{s}l', 4500)}",
    "return 1", "return 3.99", "return -3.7", "return 1e300", "return 'a\\0b'", "return true", "return false", "return nil", "return {1,2,nil,3}",
    "return {1.5,'a',true,false,{2,{3}}}", "return {ok='fine'}", "return {err='CODE text'}", "return {err='My Err'}", "return {ok=1}", "return {1,2,a=3}",
    "return {double=1.5}", "return {map={a=1}}", "return function() end", "return {function() end, 1}", "return redis.status_reply('fine')",
    "return redis.error_reply('My Err')", "return redis.error_reply('-CODE My Err')", "return redis.error_reply(1)", "return redis.status_reply()",
    "return x", "x=1", "error('boom')", "error({err='boom it'})", "error()", "local a={} a.b.c=1", "return redis.call('nope')",
    "return redis.call('get')", "return redis.call()", "return redis.call('get', {})", "return redis.call('subscribe', 'a')", "return redis.pcall('get')",
    "return redis.call('eval', 'return 1', 0)", "return redis.call('lpush', KEYS[1], 'a')", "return redis.pcall('lpush', KEYS[1], 'a')",
    "local ok, e = pcall(redis.call, 'incr', KEYS[1]) return tostring(ok)", "return redis.pcall('incr', KEYS[1]).err", "return redis.call('ping').ok",
    "return redis.call('get', '{s}no') == false", "return {redis.call('mget', KEYS[1], '{s}no')}", "redis.call('set', '{s}n', 12.5) return redis.call('get', '{s}n')",
    "redis.call('set', '{s}n', 2^53) return redis.call('get', '{s}n')", "redis.call('set', '{s}n', 1e20) return redis.call('get', '{s}n')",
    "#!lua flags=no-writes\nreturn redis.call('set', KEYS[1], 'a')", "#!lua flags=abc\nreturn 1", "#!foo\nreturn 1", "#!lua x=1\nreturn 1", "#!lua\nreturn 5",
    "retur 1", "return redis.sha1hex('')", "return redis.sha1hex(12)", "return redis.sha1hex()", "redis.log(1)", "redis.log(9, 'x')", "redis.setresp(4)",
    "string.x=1", "rawset(_G, 'a', 1)", "setmetatable(_G, {})", "getmetatable('').__index=1", "redis.call=1", "KEYS=1", "KEYS[1]='q' return KEYS",
    "return print(1)", "return loadstring('return 1')()", "return loadstring('return y')()", "return _VERSION", "return {redis.REPL_SLAVE, redis.REPL_ALL, redis.LOG_WARNING}",
    "return {#KEYS, #ARGV, ARGV[1], ARGV[2]}", "return redis.call('select', 0)", "return redis.replicate_commands()", "return redis.acl_check_cmd('get', 'a')",
    "return cjson.encode({1, 2, {a=1.5}, {}, cjson.null, '\\n\"/\\1'})", "return cjson.encode(cjson.decode('[1,2.5,\"x\",null,true,{},[[]]]'))", "return cjson.decode('{\"a\":{\"b\":[7]}}').a.b[1]",
    "return cjson.encode({[1]=1, [20]=2})", "return cjson.encode({a=function() end})", "return cjson.encode(1/3)", "return cjson.decode('null') == cjson.null",
    "return cmsgpack.pack({1, -2, 'a', {x=1.5}, true, 300, 70000})", "return cmsgpack.unpack(cmsgpack.pack({1, 'a', {b=2}}))", "return {cmsgpack.unpack(cmsgpack.pack(1, 2, 'x'))}",
    "return bit.tohex(255, 4) .. bit.band(7, 3) .. bit.bnot(0) .. bit.lshift(1, 31) .. bit.arshift(-8, 1) .. bit.rol(1, 33) .. bit.bswap(1) .. bit.bor(1, 2, 4)",
    "return struct.pack('>I2hs', 1, 2, 'ab')", "return {struct.unpack('>I2hs', struct.pack('>I2hs', 1, 2, 'ab'))}", "return struct.size('<i4d')", "return struct.pack('<d', 1.5)",
    "return {unpack({1, 2, 3}, 0, 2147483647)}", "return {unpack({1, 2, 3}, -2147483648, -2)}", "return {unpack({1, 2, 3}, -1, -2)}", "return {unpack({1, 2, 3}, -2147483648, 2147483647)}",
    "return select('#', unpack({}, 1, 7900))", "return select('#', unpack({1, 2, 3}, -2147483648, -2147483646))", "return loadstring('return [' .. ('='):rep(99999) .. '[x]' .. ('='):rep(99999) .. ']')()",
    "return loadstring('x = [=')", "return loadstring(('\\n'):rep(99) .. 'x = = 1')", "getmetatable('').__add = 1", "setmetatable('', {})", "return bit.tohex(65535, -2147483648)",
    "return math.floor('x')", "return string.format('%d', 'x')", "return table.concat({1, {}})", "return ('a'):find('(')", "return select(0)", "return tostring()", "return ('a'):bad()",
    "local _, e = pcall(redis.call, 'incr', KEYS[1]) return 'failed: ' .. e", "return redis.error_reply(select(2, pcall(redis.call, 'lpop', KEYS[1])))",
    "return type(select(2, pcall(error, {err = 5}))) .. type(select(2, pcall(error, {err = {}}))) .. select(2, xpcall(function() redis.call('incr', KEYS[1]) end, type))",
    "return {pcall(coroutine.yield, 1)}", "return {coroutine.resume(coroutine.create(function() return pcall(coroutine.yield, 1) end))}", "local co = coroutine.wrap(function(a) return coroutine.yield(a + 1) * 2 end) return {co(1), co(10)}",
    "return {math.mod(7, 3), -7 % 3, ('a b'):gfind('%a')()}", "table.setn({}, 1)", "local t = {1, 2} table.insert(t, -1, 9) return {t[-1], t[0], t[1], t[2], t[3], t[4], #t}",
    "local t = {} for _, l in pairs({math, table, bit, struct, coroutine}) do for k in pairs(l) do t[#t+1] = k end end table.sort(t) return table.concat(t, ' ')",
    "local t = {} for k in pairs(redis) do t[#t+1] = k end table.sort(t) return table.concat(t, ' ')", "local t={3,1,2} table.sort(t) table.insert(t, 9) return t",
    "return cmsgpack.pack({1, nil, 3}) .. cmsgpack.pack(nil)", "return select('#', cmsgpack.unpack(cmsgpack.pack(1, nil, nil)))", "return {cmsgpack.unpack(cmsgpack.pack({1, nil, 3}, nil, 2))}", "return #cmsgpack.unpack('\\147\\1\\192\\3')",
    "local t = cmsgpack.unpack(cmsgpack.pack({a=cjson.null, b=1})) return {t.b, tostring(t.a)}", "return {cmsgpack.unpack_one('\\1\\2')}", "return {cmsgpack.unpack_limit('\\1\\2\\3', 2)}",
    "return redis.error_reply('x').err", "return redis.error_reply('').err", "return redis.error_reply('-x').err", "return redis.error_reply('a b\\r\\n').err", "return redis.status_reply('X\\r\\n+Y')", "return redis.error_reply('X\\r\\n+Y')",
    "return struct.pack('!4bi', 1, 2) .. struct.pack('>!8 b Bh I3 d', 1, 2, 3, 4, 5) .. struct.size('!8bd')", "return {struct.unpack('!4bi', struct.pack('!4bi', 1, 2))}", "return struct.pack('!3i', 1)", "return struct.pack('i0', 1)",
    "return struct.pack('i2147483648', 1)", "return {struct.unpack('i4', 'abcd', 2147483647)}", "return {struct.unpack('i4', 'abcd', -1)}", "return {struct.unpack('Bc0', '\\3abc')}", "return struct.pack('i33', 1)",
    "return cjson.encode_number_precision(3) .. cjson.encode(1 / 3) .. cjson.encode_number_precision(14)", "return {cjson.encode_sparse_array()}", "return {cjson.encode_max_depth(), cjson.decode_max_depth()}", "return cjson.encode_number_precision(99)",
    "cjson.encode_sparse_array(true) local r = cjson.encode({[20]=2}) cjson.encode_sparse_array(false) return r", "cjson.encode_invalid_numbers('null') local r = cjson.encode({0/0, 1/0}) cjson.encode_invalid_numbers(false) return r",
    "return cjson.new().encode({1})", "return cjson.encode()", "return cjson.decode({})", "return cjson.encode_max_depth(1, 2)", "return cjson.encode_invalid_numbers('x')", "local t = {} for i = 1, 1100 do t = {t} end return cjson.encode(t)",
    "return load('x')", "return loadstring()", "return loadstring({})", "return redis.call('select')", "return redis.call('select', 99)",
    "redis.call('sadd', '{s}u', 'c', 'aa', 'b', 'x', 'a') return {redis.call('sort', '{s}u', 'by', '_'), redis.call('sort_ro', '{s}u', 'by', '_', 'desc', 'limit', 0, 2, 'get', '#')}",
    "#!lua", "#!lua \"flags=no-writes\"\nreturn 1", "#!lua flags=no\\-writes\nreturn 1", "#!lua \"open\nreturn 1",
    "return string.format('%s %d %5.2f', 'a', 3.7, 2)", "local s = 0 for w in ('a b c'):gmatch('%a') do s = s + 1 end return s", "return ('abc'):rep(3):sub(2, 4)",
]  # fmt: skip


def outcome(client: redis.Redis, *command: object) -> object:
    try:
        return client.execute_command(*command)
    except redis.ResponseError as error:
        return f"{type(error).__name__} {error}"


@pytest.mark.slow
@pytest.mark.parametrize("script", SCRIPTS)
def test_as_the_original(script: str, one: redis.Redis, original: redis.Redis):
    for client in (one, original):
        client.flushall()
        client.set("{s}", "text")
    sha = hashlib.sha1(script.encode()).hexdigest()
    for command, named in (("EVAL", script), ("EVAL_RO", script), ("EVALSHA", sha), ("EVALSHA_RO", sha)):
        assert outcome(one, command, named, 1, "{s}", "one", "two") == outcome(original, command, named, 1, "{s}", "one", "two")
    assert sorted(one.keys()) == sorted(original.keys())


JSON = [
    "", "[1,2", "[1 2]", '{"a":1,}', '{"a" 1}', '{"a":1 "b"}', "{a:1}", "[1] x", "nul", "[,1]", "[1,]", '{"a":}', '"abc', '["abc', '"a\tb\x01"', "1" * 400, "{", "[", '{"a":1', '[{"a":[1}]', "}", "[1]]",
    "[1e5,1E+2,-0.0]", '{"a":{"b":"]"} 1}', '"\\ud83d\\ude00 \\u00e9\\/"', " [ 1 , 2 ] ", "{1:2}", "[null null]", '[true"a"]', "[1 true]",
]  # fmt: skip


@pytest.mark.slow
@pytest.mark.parametrize("text", JSON)
def test_json_as_the_original(text: str, one: redis.Redis, original: redis.Redis):
    """What is wrong with a text is said as there."""
    script = "return cjson.encode(cjson.decode(ARGV[1]))"
    assert outcome(one, "EVAL", script, 0, text) == outcome(original, "EVAL", script, 0, text)


COMMANDS = [
    ("EVAL", "return 1"), ("EVAL", "return 1", "a"), ("EVAL", "return 1", -1), ("EVAL", "return 1", 2, "a"), ("EVALSHA", "abc", 0), ("EVALSHA", "f" * 40, 0),
    ("SCRIPT",), ("SCRIPT", "FOO"), ("SCRIPT", "LOAD"), ("SCRIPT", "LOAD", "retur 1"), ("SCRIPT", "LOAD", "return 1"), ("SCRIPT", "EXISTS", "a", "e0e1f9fabfc9d4800c877a703b823ac0578ff8db"),
    ("EVALSHA", "E0E1F9FABFC9D4800C877A703B823AC0578FF8DB", 0), ("SCRIPT", "KILL"), ("SCRIPT", "FLUSH", "x"), ("SCRIPT", "FLUSH"), ("EVALSHA", "e0e1f9fabfc9d4800c877a703b823ac0578ff8db", 0),
    ("FUNCTION", "FLUSH"), ("FUNCTION", "FOO"), ("FUNCTION", "KILL"), ("FUNCTION", "STATS"), ("FUNCTION", "LOAD", "return 1"), ("FUNCTION", "LOAD"),
    ("FUNCTION", "LOAD", "#!lua name=a\nredis.register_function('f', function(k, a) return {k[1], a[1]} end)"),
    ("FUNCTION", "LOAD", "#!lua name=a\nredis.register_function('f', function(k, a) return {k[1], a[1]} end)"), ("FCALL", "f", 1, "a", "b"), ("FCALL", "nof", 0), ("FCALL", "f", "x"), ("FCALL", "f", 3),
    ("FUNCTION", "LIST", "WITHCODE"), ("FUNCTION", "DELETE", "b"), ("FUNCTION", "LOAD", "#!lua name=b\nreturn 1"), ("FUNCTION", "LOAD", "#!lua\nreturn 1"),
    ("FUNCTION", "LOAD", "#!lua name=b\nredis.register_function('f', function() end)"), ("FUNCTION", "LOAD", "#!lua name=b\nredis.call('set', 'a', 1)"),
    ("FUNCTION", "LOAD", "#!lua name=b\nredis.register_function('f b', function() end)"),
    ("FUNCTION", "LOAD", "#!lua name=b\nredis.register_function{function_name='g', callback=function() return redis.call('set', 'x', 1) end, flags={'no-writes'}, description='d'}"),
    ("FCALL_RO", "g", 0), ("FCALL", "g", 0), ("FCALL_RO", "f", 0), ("FUNCTION", "LIST", "LIBRARYNAME", "b*"), ("FUNCTION", "STATS"), ("FUNCTION", "LOAD", "#!lua name=c-c\nx"),
    ("FUNCTION", "LOAD", "#!lua name=c\nx=1"), ("FUNCTION", "LOAD", "#!lua name=c\nreturn y"), ("FUNCTION", "LOAD", "#!lua name=c\nredis.register_function('z')"),
    ("FUNCTION", "LOAD", "#!lua name=c\nredis.register_function('z', 1)"), ("FUNCTION", "LOAD", "#!lua name=c\nredis.register_function{function_name='z', callback=function() end, flags={'foo'}}"),
    ("FUNCTION", "LOAD", "#!lua name=c\nredis.register_function{function_name='z', x=function() end}"), ("FUNCTION", "LOAD", "#!lua name=c\nredis.register_function('z', function() return KEYS end)"), ("FCALL", "z", 0),
    ("FUNCTION", "RESTORE", "abc"), ("FUNCTION", "LOAD", "#!lua name=d\nsyn tax"), ("FUNCTION", "LOAD", "#!py name=d\n"), ("FUNCTION", "LOAD", "#!lua name=d name=e\n"), ("FUNCTION", "LOAD", "#!lua nam=d\n"),
    ("FUNCTION", "LOAD", "REPLACE", "#!lua name=a\nredis.register_function('f', function() return redis.call('nope') end)"), ("FCALL", "f", 0), ("FUNCTION", "LOAD", "foo", "bar"),
    ("FUNCTION", "FLUSH", "x"), ("FUNCTION", "DELETE", "a"), ("FCALL", "f", 0), ("FUNCTION", "FLUSH"), ("FUNCTION", "LIST"),
]  # fmt: skip


def test_commands_as_the_original(one: redis.Redis, original: redis.Redis):
    for command in COMMANDS:
        assert outcome(one, *command) == outcome(original, *command), command


@pytest.mark.parametrize("resp", [2, 3])
def test_values_in_both_protocols(resp: int, instance: RunningInstance, original: redis.Redis):
    scripts = [
        "return {map={a={2}}}", "redis.setresp(3) return {map={a=true}}", "redis.setresp(3) return {set={x=true}}", "redis.setresp(3) return {double=1.25}", "redis.setresp(3) return {true, false}",
        "redis.setresp(3) redis.call('hset', KEYS[1], 'f', 'v') return redis.call('hgetall', KEYS[1])", "redis.call('hset', KEYS[1], 'f', 'v') return redis.call('hgetall', KEYS[1])",
        "redis.setresp(3) return redis.call('get', 'no') == nil", "return redis.call('get', 'no') == false",
        "redis.setresp(3) local g = KEYS[1]..'g' redis.call('geoadd', g, 1, 1, 'p') return {type(redis.call('geopos', g, 'p')[1][1].double), redis.call('geosearch', g, 'FROMMEMBER', 'p', 'BYRADIUS', 1, 'm', 'WITHDIST')}",
    ]  # fmt: skip
    port = original.connection_pool.connection_kwargs["port"]
    with redis.Redis(port=instance.resp_port, protocol=resp) as one, redis.Redis(port=port, protocol=resp) as other:
        other.flushall()
        one.flushall()
        for script in scripts:
            # Key `no` may be another shard's: then it is declared.
            found = [outcome(client, "EVAL", script.replace("'no'", "KEYS[1]..'}'"), 1, "{h}") for client in (one, other)]
            assert found[0] == found[1], script


@pytest.mark.parametrize("resp", ["2", "3"])
def test_types_of_function_list(resp: str, instance: RunningInstance, original: redis.Redis):
    """Flags are a set of statuses."""
    text = "#!lua name=typed\nredis.register_function{function_name='typed', callback=function() end, flags={'no-writes'}}"
    found = []
    for port in (instance.resp_port, original.connection_pool.connection_kwargs["port"]):
        with closing(Wire(port)) as wire:
            replies = []
            for words in (["HELLO", resp], ["FUNCTION", "LOAD", text], ["FUNCTION", "LIST", "LIBRARYNAME", "typed"], ["FUNCTION", "DELETE", "typed"]):
                wire.send(b"".join(redis.connection.Connection().pack_command(*words)))
                replies.append(read_reply(wire))
            functions = replies[2][0][5]
            found.append((functions[0][5].kind, *functions[0][5], functions[0].kind, replies[1]))
    assert found[0] == found[1] == ("*~"[resp == "3"], "+no-writes", "*%"[resp == "3"], b"typed")


def test_clients(one: redis.Redis):
    count = one.register_script(COUNT)
    assert count(keys=["n"], args=[5]) == 5
    one.script_flush()
    assert count(keys=["n"], args=[5]) == 10
    assert one.script_exists(count.sha) == [True]
    with one.pipeline(transaction=False) as pipe:
        count(keys=["n"], args=[1], client=pipe)
        count(keys=["other"], args=[1], client=pipe)
        assert pipe.execute() == [11, 1]
    assert one.script_exists(count.sha) == [True]
    with one.lock("lock", timeout=5) as lock:
        assert lock.locked()
        assert lock.owned()
        assert lock.extend(5)
        assert not one.lock("lock").acquire(blocking=False)
    assert not one.exists("lock")
    text = "#!lua name=mine\nredis.register_function('add', function(keys, args) return redis.call('INCRBY', keys[1], args[1]) end)"
    assert one.function_load(text) == b"mine"
    assert [one.fcall("add", 1, f"k{n}", n) for n in range(1, 9)] == list(range(1, 9))
    dump = one.function_dump()
    assert one.function_delete("mine")
    with pytest.raises(redis.ResponseError, match="not found"):
        one.fcall("add", 1, "k1", 1)
    assert one.function_restore(dump)
    assert one.fcall("add", 1, "k1", 1) == 2
    assert one.function_flush()


def test_keys(one: redis.Redis):
    """Of any shards, also those that the script does not say before."""
    names = [f"k{n}" for n in range(20)]
    assert one.eval("for _, key in ipairs(KEYS) do redis.call('set', key, 1) end return #KEYS", 20, *names) == 20
    one.eval("for n = 0, 19 do redis.call('incr', 'k' .. n) end", 1, "k0")
    assert one.mget(names) == [b"2"] * 20


def test_transactions(one: redis.Redis):
    with one.pipeline() as pipe:
        pipe.set("{t}", 1).eval(COUNT, 1, "{t}", 5).get("{t}").eval("return redis.call('nope')", 1, "{t}").eval("return 7", 0)
        found = pipe.execute(raise_on_error=False)
    assert found[:3] == [True, 6, b"6"]
    assert "Unknown Redis command" in str(found[3])
    assert found[4] == 7
    with one.pipeline() as pipe:
        pipe.incr("{t}").eval("redis.call('set', KEYS[1], 'x') while true do end", 1, "{t}")
        with pytest.raises(redis.ResponseError, match="time limit"):
            pipe.execute()
    assert one.get("{t}") == b"6"


def test_what_a_script_did_before_it_failed_stays(one: redis.Redis):
    with pytest.raises(redis.ResponseError, match="boom"):
        one.eval("redis.call('set', KEYS[1], 1) redis.call('rpush', '{a}l', 1, 2) error('boom')", 1, "{a}")
    assert one.get("{a}") == b"1"
    assert one.lrange("{a}l", 0, -1) == [b"1", b"2"]


ENDLESS = [
    "while true do end",
    "while true do pcall(function() while true do end end) end",
    "while true do pcall(pcall, function() error() end) end",
    "coroutine.wrap(function() while true do pcall(function() while true do end end) end end)()",
    "while true do local co = coroutine.create(function() while true do end end) coroutine.resume(co) end",
    "xpcall(function() while true do end end, function() while true do end end) while true do end",
    "redis.call('set', KEYS[1], 1) while true do redis.call('incr', KEYS[1]) end",
    "local t = {1, 2} for i = 1, 60 do t = {t, t} end return t",
    "setmetatable({}, {__index = function() while true do end end}).x = nil local a = setmetatable({}, {__index = function() while true do end end}).y",
    "table.sort({3, 2, 1, 4, 5}, function(a, b) while true do end end)",
    "string.gsub(('a'):rep(1000), '.', function() while true do end end)",
    "table.insert({}, -2^31, 1)",
]


def by_text(client: redis.Redis, script: str, key: str) -> object:
    return client.eval(script, 1, key)


def by_sha(client: redis.Redis, script: str, key: str) -> object:
    return client.evalsha(client.script_load(script), 1, key)


def with_ways(scripts: list[str]) -> list[tuple[str, Callable[..., object]]]:
    """Without `--long` the two ways take turns, and only a script that calls a command goes both."""
    ways = [by_text, by_sha]
    return [
        (script, way)
        for number, script in enumerate(scripts)
        for way in (ways if "redis.call" in script else scaled([ways[number % 2]], ways))
    ]


@pytest.mark.slow_after_first
@pytest.mark.parametrize(("script", "run"), with_ways(ENDLESS))
def test_endless(script: str, run: Callable[..., object], one: redis.Redis):
    begun = time.monotonic()
    with pytest.raises(redis.ResponseError, match=r"time limit|too large"):
        run(one, script, "endless")
    assert time.monotonic() - begun < 10
    assert one.get("endless") is None
    assert one.eval("return 1", 1, "endless") == 1


GREEDY = [
    "local s = 'x' while true do s = s .. s end",
    "local t = {} while true do t[#t + 1] = {} end",
    "return ('x'):rep(2^31)",
    "local t = {} for i = 1, 64 do t[i] = ('x'):rep(2^20) .. i end return table.concat(t)",
    "local t = {} for i = 1, 2^26 do t[i] = i end return t",
    "local function f() return f() + 1 end return f()",
    "local function f(g) return coroutine.wrap(g)(g) end f(f)",
    "return unpack({}, 1, 1e7)",
    "local t = {} t[1] = t return t",
    "return loadstring(('('):rep(1e5))",
    "return redis.call('set', KEYS[1], ('x'):rep(63 * 2^20))",
    "return string.rep('x?', 10000):find(string.rep('x?', 10000))",
    "return string.format('%1000000d', 1)",
    "return cjson.decode(('['):rep(100000))",
    "local t = {} for i = 1, 5000 do t = {t} end return cjson.encode(t)",
    "return cmsgpack.unpack(('\\145'):rep(100000))",
    "return struct.pack('c99999999999', 'x')",
    "local function f() ('a'):gsub('.', f) end f()",
    "local function f() table.sort({1, 2}, f) end f()",
    "return tostring(setmetatable({}, {__tostring = tostring}))",
    "local t = {} setmetatable(t, {__tostring = function() return ('%s'):format(t) end}) return tostring(t)",
    "local g local function f(d) if d == 0 then return coroutine.wrap(g)() end ('a'):gsub('.', function() f(d - 1) end) end function g() f(20) end g()",
    "local t = setmetatable({}, {__index = function(t, k) return t[k + 1] end}) return t[1]",
    "table.insert({}, 2^31, 1)",
    "return table.concat({}, 'x', 1, 2^31)",
    "return loadstring('return ' .. ('-'):rep(1e5, ' ') .. '1')",
    "return loadstring('return ' .. ('a..'):rep(3e5) .. '1')",
    "return loadstring(('do '):rep(3e5))",
    "return loadstring('x', ('name'):rep(1e6))",
    "for n = 1, 100 do loadstring('return ' .. n .. ('='):rep(1e5), 'chunk' .. n) end",
    "return bit.tohex(1, -2^31)",
    "return cjson.encode(('\\1'):rep(2^22))",
    "return cmsgpack.pack(unpack({}, 1, 7000))",
    "return {5LL / 0LL, -2^63 / -1LL, (5LL)()}",
]


def test_databases_of_several_scripts_in_one_message(one: redis.Redis):
    """Whichever way each is carried out."""
    sha = one.script_load("redis.call('incr', KEYS[1]) return redis.call('get', KEYS[1])")
    with one.pipeline(transaction=False) as pipe:
        for database in (0, 3, 0, 3, 0):
            pipe.execute_command("SELECT", database)
            pipe.evalsha(sha, 1, "{d}")
        pipe.eval("redis.call('select', 3) return redis.call('get', KEYS[1])", 1, "{d}").evalsha(sha, 1, "{d}")
        found = [value for value in pipe.execute() if value is not True]
    assert found == [b"1", b"1", b"2", b"2", b"3", b"2", b"4"]


def test_keys_that_a_script_has_not_declared(one: redis.Redis):
    """Of other shards, by SHA-1: all of it is done once."""
    sha = one.script_load("for n = 1, 20 do redis.call('incr', KEYS[1] .. n) end return redis.call('incr', KEYS[1])")
    for count in range(1, 4):
        for key in ("u", "v", "w"):
            assert one.evalsha(sha, 1, key) == count
    assert {one.get(f"{key}{n}") for key in "uvw" for n in range(1, 21)} == {b"3"}


def worker_of(client: redis.Redis) -> bytes:
    found = re.search(rb"process_id:(\d+)", client.eval("return redis.call('info')", 1, "greedy"))
    assert found
    return found[1]


@pytest.mark.slow_after_first
@pytest.mark.parametrize(("script", "run"), with_ways(GREEDY))
def test_greedy(script: str, run: Callable[..., object], one: redis.Redis):
    """The worker lives."""
    worker = worker_of(one)
    try:
        run(one, script, "greedy")
    except redis.ResponseError as error:
        assert "OUTCOMEUNKNOWN" not in str(error)
    assert worker_of(one) == worker
    assert one.eval("return redis.call('incr', KEYS[1])", 1, "{greedy}after") == 1


ESCAPES = [
    "return python", "return require", "return package", "return debug", "return io", "return getfenv", "return setfenv", "return newproxy", "return dofile", "return module",
    "return string.dump(function() end)", "return loadstring('\\27Lua')()", "return load(function() return '\\27Lua' end)()", "return loadstring('return python')()", "return coroutine.wrap(function() return python end)()",
    "return _G._G._G.python", "return rawget(_G, 'python').eval", "local t = getmetatable(_G) return t.__index.python", "return getmetatable(redis).__index", "return ('').dump(function() end)",
    "string.format = nil", "table.insert(_G, 1)", "table.insert(string, 1)", "rawset(string, 'format', nil)", "setmetatable(string, {})", "getmetatable('').__index.format = nil", "for k in pairs(string) do string[k] = nil end",
    "redis.call = nil", "_G.redis = nil", "math.huge = 1", "cjson.encode = nil", "return tostring(redis.call.__class__)", "return redis.call.__globals__", "local ok, e = pcall(redis.call, 'nope') return e.__class__.x",
    "return select(2, pcall(redis.call, 'get', {})).args[1]", "return cjson.null.__class__", "return getmetatable(cjson.null).__index",
]  # fmt: skip


@pytest.mark.parametrize("script", ESCAPES)
def test_escapes(script: str, one: redis.Redis):
    with pytest.raises(redis.ResponseError):
        one.eval(script, 0)
    assert one.eval("return string.format('%d', #cjson.encode({1})) .. type(redis.call)", 0) == b"3function"


def test_nothing_of_the_host_is_in_reach(one: redis.Redis):
    walk = """
    local seen, found = {}, {}
    local function visit(value, name)
      local kind = type(value)
      if kind == 'userdata' and value ~= cjson.null then found[#found + 1] = name end
      if seen[value] or kind ~= 'table' and kind ~= 'string' and kind ~= 'userdata' then return end
      seen[value] = true
      local metatable = getmetatable(value)
      if metatable then visit(metatable, name .. '<>') end
      if kind == 'table' then for k, v in pairs(value) do visit(k, name .. '.key') visit(v, name .. '.' .. tostring(k)) end end
    end
    visit(_G, '_G') visit('', 'string')
    return found"""
    assert one.eval(walk, 0) == []


def test_kill(patient: redis.Redis):
    ended: list[str] = []

    def run() -> None:
        with redis.Redis(port=patient.get_connection_kwargs()["port"]) as other:
            ended.append(str(outcome(other, "EVAL", "redis.call('set', KEYS[1], 1) while true do end", 1, "k")))

    thread = threading.Thread(target=run)
    thread.start()
    begun = time.monotonic()
    wait_until(lambda: outcome(patient, "SCRIPT", "KILL") == b"OK", 20)
    thread.join()
    assert "SCRIPT KILL" in ended[0]
    assert time.monotonic() - begun < 30
    assert patient.get("k") is None
    assert "NOTBUSY" in str(outcome(patient, "SCRIPT", "KILL"))


def test_a_worker_that_dies_leaves_nothing_of_a_script(one: redis.Redis, instance: RunningInstance):
    text = "#!lua name=kept\nredis.register_function('seven', function() return 7 end)"
    one.function_load(text)
    one.set("dying", 1)
    pids = [shard.owner_pid for shard in instance.snapshot().shards]

    def run() -> None:
        with redis.Redis(port=instance.resp_port) as other:
            outcome(other, "EVAL", "for i = 1, 1e7 do redis.call('incr', KEYS[1]) end", 1, "dying")

    thread = threading.Thread(target=run)
    thread.start()
    time.sleep(0.3)
    for pid in pids:
        os.kill(pid, signal.SIGKILL)
    thread.join()
    assert one.get("dying") == b"1"
    for key in ("dying", "other"):
        # A busy machine takes its time to start a worker.
        wait_until(lambda key=key: outcome(one, "FCALL", "seven", 1, key) == 7, 30)
    one.function_flush()


def test_words_of_the_first_line_and_of_function(one: redis.Redis):
    body = "\nredis.register_function('quoted', function() return 1 end)"
    assert one.function_load('#!lua name="in_quotes"' + body) == b"in_quotes"
    dumped = one.function_dump()
    for words, text in [
        (["LOAD", '#!lua name="open' + body], "Invalid library metadata"),
        (["LOAD", "#!lua name=back\\0slash" + body], "Library names can only contain letters"),
        (["LOAD", "#!lua name=no_line"], "Invalid library metadata"),
        (["LOAD", "#! name=x" + body], "Engine '' not found"),
        (["LIST", "WITHCODE", "WITHCODE"], "Unknown argument WITHCODE"),
        (["LIST", "LIBRARYNAME", "a", "LIBRARYNAME", "b"], "Unknown argument LIBRARYNAME"),
        (["RESTORE", dumped], "Library in_quotes already exists"),
        (["RESTORE", dumped, "APPEND", "x"], "unknown subcommand or wrong number of arguments for 'RESTORE'. Try FUNCTION HELP."),
        (["FLUSH", "SYNC", "x"], "unknown subcommand or wrong number of arguments for 'FLUSH'. Try FUNCTION HELP."),
    ]:
        with pytest.raises(redis.ResponseError, match=re.escape(text)):
            one.execute_command("FUNCTION", *words)
    assert one.function_delete("in_quotes")


def test_functions_are_called_in_any_case(one: redis.Redis):
    """As in Redis 7: within one library names may differ by their case, between two they may not."""
    one.function_load("#!lua name=first\nredis.register_function('aBc', function() return 'x' end)")
    assert one.fcall("ABC", 0) == one.fcall("abc", 0) == b"x"
    with pytest.raises(redis.ResponseError, match="Function abc already exists"):
        one.function_load("#!lua name=second\nredis.register_function('abc', function() return 1 end)")
    assert one.function_load("#!lua name=third\nredis.register_function('z', function() return 1 end) redis.register_function('Z', function() return 2 end)")
    assert one.function_delete("third")
    with pytest.raises(redis.ResponseError, match="Function not found"):
        one.fcall("z", 0)
    assert one.function_delete("first")


@pytest.mark.slow
def test_scripts_that_are_kept_leave_room_for_those_that_run(patient: redis.Redis):
    """The oldest go; what is kept takes nothing from the memory of a script."""
    with patient.pipeline(transaction=False) as pipe:
        for number in range(400):
            pipe.script_load(f"return {number}, '{number:0100000}'")
        shas = pipe.execute()
    known = patient.script_exists(*shas)
    assert known == sorted(known)
    assert known.count(True) > 300
    assert not known[0]
    for _ in range(3):
        assert patient.eval("local t = {} for n = 1, 1e6 do t[n] = n end return #t", 0) == 1_000_000
        assert "too much memory" in str(outcome(patient, "EVAL", "local t = {} while true do t[#t + 1] = {} end", 0))
        assert patient.evalsha(shas[-1], 0) == 399
    patient.script_flush()


WHOLE = [
    "redis.call('flushall') redis.call('set', KEYS[1] .. 'x', 1) return {redis.call('dbsize'), redis.call('keys', '*')}",
    "redis.call('set', KEYS[1] .. 'n', 1) redis.call('flushall') return {redis.call('dbsize'), redis.call('keys', '*'), redis.call('randomkey')}",
    "redis.call('set', KEYS[1] .. 'n', 1) redis.call('del', KEYS[1]) return {redis.call('dbsize'), #redis.call('keys', '*'), #redis.call('scan', 0)[2]}",
    "redis.call('del', KEYS[1], 'other') return {redis.call('set', 'a', 1), redis.call('randomkey'), redis.call('scan', 0)}",
    "redis.call('select', 3) redis.call('set', 'a', 1) redis.call('select', 0) redis.call('flushdb') redis.call('select', 3) return {redis.call('dbsize'), redis.call('keys', '*')}",
    "redis.call('select', 3) redis.call('set', 'a', 1) return {redis.call('randomkey'), redis.call('get', KEYS[1]), redis.call('flushdb'), redis.call('randomkey'), redis.call('dbsize')}",
    "redis.call('select', 3) redis.call('set', 'a', 1) redis.call('flushall', 'async') return redis.call('dbsize')",
    "return redis.call('flushall', 'now')", "return redis.pcall('flushall').err",
    "redis.call('flushall') error('stop')", "redis.call('set', 'a', 1) return redis.call('publish', 'nobody', 'x')", "return redis.call('publish', 'a')", "return redis.pcall('publish', 'a', 1)",
]  # fmt: skip
"""What concerns a whole database, or subscribers: with one worker."""


@pytest.fixture(scope="module")
def single_instance() -> Iterator[RunningInstance]:
    with running_instance(workers=1, resp="127.0.0.1:0", script_time=60_000) as found:
        yield found


@pytest.fixture(scope="module")
def single(single_instance: RunningInstance) -> Iterator[redis.Redis]:
    with redis.Redis(port=single_instance.resp_port, socket_timeout=None) as client:
        yield client


@pytest.fixture
def limited() -> Iterator[redis.Redis]:
    """One worker, and a short time limit for scripts."""
    with running_instance(workers=1, resp="127.0.0.1:0", script_time=700) as found, redis.Redis(port=found.resp_port) as client:
        yield client


@pytest.mark.parametrize("script", WHOLE)
def test_whole_databases_as_the_original(script: str, single: redis.Redis, original: redis.Redis):
    for command in ("EVAL", "EVAL_RO"):
        for client in (single, original):
            client.flushall()
            client.mset({"{s}": "text", "other": 1})
        assert outcome(single, command, script, 1, "{s}") == outcome(original, command, script, 1, "{s}")
        assert sorted(single.keys()) == sorted(original.keys())


@pytest.mark.slow
def test_messages_are_published_with_the_writes(limited: redis.Redis):
    """When a subscriber has the message, the script's writes are there; of a script that is ended neither is."""
    with limited.pubsub(ignore_subscribe_messages=True) as listener:
        listener.subscribe("news")
        listener.psubscribe("n*")
        assert wait_until(lambda: limited.pubsub_numpat() == 1 and limited.pubsub_numsub("news") == [(b"news", 1)], 5)
        script = "local found = redis.call('publish', 'news', ARGV[1]) redis.call('set', KEYS[1], ARGV[1]) "
        assert limited.eval(script + "return found", 1, "k", "first") == 2
        for expected in ("message", "pmessage"):
            found = wait_until(listener.get_message, 5)
            assert (found["type"], found["data"], limited.get("k")) == (expected, b"first", b"first")
        with pytest.raises(redis.ResponseError, match="time limit"):
            limited.eval(script + "while true do end", 1, "k", "second")
        with pytest.raises(redis.ResponseError, match="stop"):
            limited.eval(script + "error('stop')", 1, "k", "third")
        with limited.pipeline() as pipe:
            pipe.eval(script, 1, "k", "fourth").eval(script, 1, "k", "fifth")
            pipe.execute()
        assert [wait_until(listener.get_message, 5)["data"] for _ in range(6)] == [b"third"] * 2 + [b"fourth"] * 2 + [b"fifth"] * 2


def test_what_a_transaction_loads_it_can_call(one: redis.Redis, original: redis.Redis):
    text = "#!lua name=inside\nredis.register_function('inside', function(keys) return redis.call('incr', keys[1]) end)"
    sha = hashlib.sha1(b"return 7").hexdigest()
    for client in (one, original):
        client.delete("{t}")
        with client.pipeline() as pipe:
            pipe.set("{t}", 1).execute_command("FUNCTION", "LOAD", text)
            pipe.fcall("inside", 1, "{t}").execute_command("SCRIPT", "LOAD", "return 7")
            pipe.evalsha(sha, 1, "{t}").execute_command("FUNCTION", "DELETE", "inside")
            pipe.fcall("inside", 1, "{t}")
            found = pipe.execute(raise_on_error=False)
        assert found[:6] == [True, b"inside", 2, sha.encode(), 7, b"OK"]
        assert "Function not found" in str(found[6])


def test_time_is_that_of_the_scripts_begin(one: redis.Redis):
    one.set("short", 1, px=50)
    time.sleep(0.1)
    assert one.eval("return redis.call('get', KEYS[1])", 1, "short") is None
    script = "local function now() return table.concat(redis.call('time'), ' ') end local begun = now() redis.call('set', KEYS[1], 1) for n = 1, 1e6 do end return {begun, now()}"
    before = time.time()
    begun, ended = one.eval(script, 1, "short")
    assert begun == ended
    assert int(before - CLOCK_SLACK_S) <= int(begun.split()[0]) <= time.time() + CLOCK_SLACK_S


@pytest.mark.slow
def test_thousands_of_scripts_keep_nobody_waiting(patient: redis.Redis, patient_instance: RunningInstance):
    """Those that Lua has ready have a bound of their own: it looks at all of them when it collects garbage."""
    patient.script_flush()
    body = "".join(f"local a{number} = redis.call('echo', '{number}') " for number in range(60))
    with patient.pipeline(transaction=False) as pipe:
        for number in range(5_000):
            pipe.script_load(f"{body} return {number}")
        shas = pipe.execute()
    for number in range(20):
        assert patient.eval("local t = {} for n = 1, 1e5 do t[n] = {} end return #t", 0) == 100_000
        with cpu_time_below(0.5, patient_instance.child_pids()):
            assert patient.evalsha(shas[number], 0) == number
    patient.script_flush()


def test_commands_that_wait_do_not_in_scripts(single: redis.Redis):
    """As in Redis 7.4."""
    single.flushall()
    calls = ["'blpop', 'l', 0", "'blmove', 'l', 'm', 'left', 'right', 0", "'bzpopmin', 'z', 0", "'xread', 'block', 0, 'streams', 'x', '$'"]
    for call in calls:
        assert single.eval(f"return redis.call({call})", 0) is None
    assert single.eval("redis.call('rpush', 'l', 1, 2) return redis.call('blpop', 'l', 0)", 0) == [b"l", b"1"]


def test_counting_keys_costs_the_same_however_many_were_written(single: redis.Redis, single_instance: RunningInstance):
    single.flushall()
    script = "for n = 1, 20000 do redis.call('set', 'k' .. n, 1) if redis.call('dbsize') ~= n then return n end end redis.call('del', 'k1') return redis.call('dbsize')"
    with cpu_time_below(3, single_instance.child_pids()):
        assert single.eval(script, 0) == single.dbsize() == 19_999


@pytest.mark.slow
def test_a_million_commands(single: redis.Redis):
    with single.pipeline() as pipe:
        for _ in range(4):
            pipe.eval("for n = 1, 250000 do redis.call('incr', KEYS[1]) end", 1, "many")
        pipe.execute()
    assert single.get("many") == b"1000000"


def test_random_numbers_are_random(one: redis.Redis) -> None:
    """Unless a script asks for the same ones, for itself."""
    script = "return tostring(math.random())"
    assert len({one.eval(script, 0) for _ in range(5)}) > 1
    assert len({one.eval("math.randomseed(7) " + script, 0) for _ in range(5)}) == 1
    assert len({one.eval(script, 0) for _ in range(5)}) > 1


@pytest.mark.slow_after_first
def test_arguments_of_one_command_have_a_limit(client):
    """A string that is named often is one in Lua, and was as many here."""
    script = "local t, text = {}, string.rep('x', 1048576) for n = 1, 200 do t[n] = text end return redis.call('EXISTS', unpack(t))"
    with pytest.raises(redis.ResponseError, match="are over 64 MB"):
        client.eval(script, 0)
