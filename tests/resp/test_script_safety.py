"""Scripts that once broke Lua in Redis, and scripts that do not end: the worker goes on, and so do other clients."""

import hashlib
from collections.abc import Iterator

import pytest
import redis

from tests.server.test_unfinished import resident
from tests.support.instance import RunningInstance, running_instance
from tests.support.timing import cpu_time_below


@pytest.fixture(scope="module")
def instance() -> Iterator[RunningInstance]:
    with running_instance(workers=1, resp="127.0.0.1:0", memory="256MB", script_time=60_000) as found:
        yield found


@pytest.fixture(scope="module")
def limited_instance() -> Iterator[RunningInstance]:
    """For scripts that must reach the time limit."""
    with running_instance(workers=1, resp="127.0.0.1:0", memory="256MB", script_time=500) as found:
        yield found


@pytest.fixture
def one(instance: RunningInstance) -> Iterator[redis.Redis]:
    yield from client_of(instance)


@pytest.fixture
def limited(limited_instance: RunningInstance) -> Iterator[redis.Redis]:
    yield from client_of(limited_instance)


def client_of(instance: RunningInstance) -> Iterator[redis.Redis]:
    """Afterwards the worker is the same."""
    worker = instance.worker_pid()
    with redis.Redis(port=instance.resp_port) as found:
        yield found
        assert found.eval("return redis.call('incr', KEYS[1])", 1, "after") > 0
    assert instance.worker_pid() == worker


FAULTS = {
    "CVE-2015-4335": ("return loadstring(string.char(27) .. 'Lua' .. ('x'):rep(99))()", "attempt to call a nil value"),
    "CVE-2015-8080": ("return struct.pack('>i2147483648', 1)", "integral size"),
    "CVE-2018-11218": ("local t = {} for i = 1, 7000 do t[i] = {i} end return #cmsgpack.pack(unpack(t))", 27618),
    "CVE-2018-11219": ("return struct.unpack('i4', 'abcd', 2147483647)", "data string too short"),
    "CVE-2020-14147": ("return struct.unpack('>I9999999999', 'abcd')", "integral size"),
    "CVE-2021-32626": ("return {cmsgpack.unpack(('\\1'):rep(1e6))}", "too many results to unpack"),
    "CVE-2022-0543": ("return package.loadlib('libc.so.6', 'system')", "nonexistent global variable 'package'"),
    "CVE-2022-24735": ("getmetatable(_G).__index = function() return 1 end", "attempt to index a boolean value"),
    "CVE-2022-24736": ("return loadstring('return ' .. ('f{'):rep(300) .. ('}'):rep(300))()", "attempt to call a nil value"),
    "CVE-2022-24834": ("return #cjson.encode(('\\1'):rep(2^21))", 6 * 2**21 + 2),
    "CVE-2024-31449": ("return bit.tohex(65535, -2147483648)", b"0000FFFF"),
    "CVE-2024-46981": ("for n = 1, 99 do local t = setmetatable({}, {__gc = error, __mode = 'kv'}) coroutine.wrap(function() collectgarbage() end)() end return 1", 1),
    "CVE-2025-46817": ("return {unpack({1, 2, 3}, -2147483648, 2147483647)}", "too many results to unpack"),
    "CVE-2025-46818": ("getmetatable('').__add = function() return 1 end", "Attempt to modify a readonly table"),
    "CVE-2025-46819": ("return {loadstring('return [' .. ('='):rep(2^20))}", []),
    "CVE-2025-49844": ("for n = 1, 200 do loadstring('local a = {' .. ('{},'):rep(999) .. '}', ('name'):rep(9999) .. n) end return 1", 1),
}


@pytest.mark.parametrize("name", FAULTS)
def test_faults_of_lua_in_redis(name: str, one: redis.Redis):
    script, expected = FAULTS[name]
    if isinstance(expected, str):
        with pytest.raises(redis.ResponseError, match=expected):
            one.eval(script, 0)
    else:
        found = one.eval(script, 0)
        assert found == expected


SLOW = "('a'):rep(100), ('a?'):rep(100) .. ('a'):rep(100)"
"""A text, and a pattern that takes for ever in it."""
ENDLESS = [
    f"return string.find({SLOW})",
    f"return string.gsub({SLOW}, '')",
    f"return string.gmatch({SLOW})()",
    "return ('x'):rep(3e5):match('.-b')",
    "return ('a'):rep(2^24):find(('a'):rep(2^23) .. 'b', 1, true)",
    "return ('('):rep(2^24):find('%b()')",
    "local s = ('x'):rep(2^23) while true do local t = s .. 'y' end",
    "local t = {} for n = 1, 1e5 do t[n] = n end while true do cjson.encode(t) end",
    "local s = '[' .. ('1,'):rep(1e5) .. '1]' while true do cjson.decode(s) end",
    "while true do collectgarbage() end",
    "local a, b = ('x'):rep(2^23) .. 'a', ('x'):rep(2^23) .. 'b' while a < b do end",
    "local t = {} for n = 1, 1e6 do t[n] = n end while true do table.insert(t, 1, table.remove(t)) end",
    "local s = 'return 1 ' .. (' '):rep(2^22) while true do loadstring(s) end",
    "local t = {} for n = 1, 1e5 do t[n] = n % 2 == 0 and n or 1e5 - n end while true do table.sort(t) end",
]


@pytest.mark.slow_after_first
@pytest.mark.parametrize("script", ENDLESS)
def test_functions_of_lua_that_do_not_end(script: str, limited: redis.Redis, limited_instance: RunningInstance):
    """Nothing of such a script is done."""
    limited.set("begun", 1)
    with cpu_time_below(5, [limited_instance.worker_pid()]), pytest.raises(redis.ResponseError, match="time limit"):
        limited.eval("redis.call('incr', KEYS[1]) " + script, 1, "begun")
    assert limited.get("begun") == b"1"


def test_a_search_that_a_library_has_begun(limited: redis.Redis):
    limited.function_load(f"#!lua name=slow\nlocal step = string.gmatch({SLOW})\nredis.register_function('slow', function() return step() end)")
    with pytest.raises(redis.ResponseError, match="time limit"):
        limited.fcall("slow", 0)
    assert limited.function_delete("slow")


# Searched for by the engine, as the length of the text, or of the pattern, could make them take long.
LONG = "local s = ('key=value; '):rep(2000) "
SEARCHES = [
    ("return {s:find('(%a+)=(%a+); $')}", [21990, 22000, b"key", b"value"]),
    ("return {s:find('=.-k', 21980)}", [21982, 21990]),
    ("return {s:match('^(%a+)=()(.-);')}", [b"key", 5, b"value"]),
    ("return {s:gsub('(%a+)=(%a+); ', '%2', 2)}", None),
    ("return {#s:gsub('(%a+)=(%a+); ', '%2=%1%%'), select(2, s:gsub('%a*=%a*', {['key=value'] = 1}))}", [20000, 2000]),
    ("local n = 0 for k, v in s:gmatch('(%a+)=(%a+)') do n = n + #k + #v end return n", 16000),
    ("local n = 0 s:gsub('%a+=%a+', function(found) n = n + #found end) return n", 18000),
    ("return {select(2, s:gsub('%d*', '')), select(2, s:gsub('^%a+=', ''))}", [22001, 1]),
    ("return ('a'):rep(60):match(('(a?)'):rep(20) .. ('a*'):rep(20)) == 'a'", 1),
    ("return ('-'):rep(300):find(('%-'):rep(300))", 1),
]


@pytest.mark.parametrize("script", SEARCHES)
def test_long_searches_find_what_lua_finds(script: tuple[str, object], one: redis.Redis):
    text, expected = script
    if expected is None:
        assert one.eval(LONG + text, 0) == [b"valuevalue" + b"key=value; " * 1998, 2]
    else:
        assert one.eval(LONG + text, 0) == expected


def test_patterns_that_are_none(one: redis.Redis):
    for pattern, complaint in [("(%a+", "unfinished capture"), ("%a+[", "missing"), ("%a+%", "ends with"), ("%a*%1", "invalid capture index")]:
        for text in ("key", "key" * 100_000):
            with pytest.raises(redis.ResponseError, match=complaint):
                one.eval("return ARGV[1]:find(ARGV[2])", 0, text, pattern)


@pytest.mark.slow_after_first
@pytest.mark.parametrize("script", ["return redis.call('get', 'a')", "return cjson.encode({cjson.null})"])
def test_script_flush_frees_lua(instance, one, script):
    def resident_after(flushes: int) -> int:
        for _ in range(flushes):
            one.evalsha(one.script_load(script), 0)
            one.script_flush()
        return resident(instance.worker_pid())

    before = resident_after(10)
    # Each Lua takes about 250 KB.
    assert resident_after(100) - before < 5 << 20


@pytest.mark.slow
def test_the_files_of_generated_scripts_have_one_limit_for_all_workers() -> None:
    with running_instance(workers=4, resp="127.0.0.1:0") as instance, redis.Redis(port=instance.resp_port) as client:
        for at in range(0, 14_000, 1_000):
            pipeline = client.pipeline(transaction=False)
            for number in range(at, at + 1_000):
                pipeline.eval(f"return {number}", 1, number)
            pipeline.execute()
        assert 5_000 < sum(len(path.name) == 40 for path in instance.folder.rglob("*")) <= 10_000
        sha = hashlib.sha1(b"return 13999").hexdigest()
        assert {client.evalsha(sha, 1, key) for key in range(20)} == {13_999}
