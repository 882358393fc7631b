"""A script's writes with discarded results reach other shards in batches, and behave as in Redis."""

import random
import re
from contextlib import closing

import pytest
import redis

import shmcache
from shmcache.errors import ResponseError
from shmcache.protocol.wire import control
from tests.resp.conftest import Wire
from tests.support.instance import running_instance
from tests.support.programs import program_or_skip
from tests.support.real_redis import real_redis
from tests.support.tiers import scaled


@pytest.fixture(scope="module")
def instance():
    with running_instance(
        workers=scaled(3, 8), resp="127.0.0.1:0", memory="512MB", script_time="60s", worker_timeout=0
    ) as found:
        yield found


@pytest.fixture
def ours(instance):
    with redis.Redis(port=instance.resp_port, socket_timeout=None) as client:
        client.flushall()
        yield client


@pytest.fixture(scope="module")
def original():
    with real_redis(program_or_skip("redis-server")) as found:
        yield found.client


def evaluate(client, scripts, way):
    """Each script is a text and its declared keys."""
    pipe, results = client.pipeline(transaction=way == "transaction"), []
    for text, keys in scripts:
        pipe.eval(text, len(keys), *keys)
        if way == "alone":
            results += pipe.execute(raise_on_error=False)
    return results + pipe.execute(raise_on_error=False)


def round_trips(instance):
    shards = instance.snapshot().shards
    return sum(control.call(shard.endpoints[0], "stats", {}, 30)["cross_round_trips"] for shard in shards)


LOOPS = {
    "statement": "redis.call('UNLINK', key)",
    "redis.pcall": "redis.pcall('UNLINK', key)",
    "tail call": "drop(key)",
    "unread variable": "local ok, _ = pcall(redis.call, 'DEL', key) if ok then table.insert(done, key) end",
    "two keys": "redis.call('DEL', key .. ':meta', key)",
}


def invalidation(loop, before=""):
    return f"""{before}
        local function drop(key) return redis.call('UNLINK', key) end
        local keys, done = redis.call('SMEMBERS', KEYS[1]), {{}}
        for _, key in ipairs(keys) do {LOOPS[loop]} end
        return redis.call('DEL', KEYS[1])"""


def check_invalidation(instance, client, script, way):
    keys = [f"page:{number}" for number in range(scaled(2000, 200_000))]
    client.sadd("tag", *keys)
    client.mset(dict.fromkeys(random.Random(0).sample(keys, len(keys) // 2), 1))
    before = round_trips(instance)
    assert evaluate(client, [(script, ["tag"])] * 2, way) == [1, 0]
    assert 0 < round_trips(instance) - before < len(keys) / 5
    assert client.exists(*keys) == 0


@pytest.mark.parametrize(
    ("loop", "way"),
    [*((loop, "alone") for loop in LOOPS), ("statement", "pipeline"), ("statement", "transaction")],
)
def test_a_tag_is_invalidated_in_few_round_trips(instance, ours, loop, way):
    check_invalidation(instance, ours, invalidation(loop), way)


def test_writes_are_still_batched_after_a_wrong_prediction(instance, ours):
    script = invalidation("statement", "for n = 1, 9 do assert(redis.call('EXISTS', 'flag' .. n)) end")
    evaluate(ours, [(script, ["tag"])] * 10, "alone")
    ours.mset({f"flag{number}": 1 for number in range(1, 10)})
    check_invalidation(instance, ours, script, "alone")


@pytest.mark.parametrize("way", ["alone", "pipeline", "transaction"])
@pytest.mark.parametrize("rest", ["while true do end", "redis.log(redis.LOG_WARNING, 'unreachable')"])
def test_nothing_runs_after_a_failed_write(instance, ours, way, rest):
    keys = [f"text{number}" for number in range(6)]
    ours.mset(dict.fromkeys(keys, "text"))
    text = "redis.call('INCR', KEYS[1]) redis.call('SADD', '{}', 1) {} -- {}"
    results = evaluate(ours, [(text.format(key, rest, way), ["runs"]) for key in keys], way)
    assert all("wrong kind" in str(result) for result in results)
    assert ours.get("runs") == b"6"
    assert "unreachable" not in instance.log()


@pytest.mark.parametrize("loop", ["n = 1, 2", "n in ipairs({1})", "n in pairs({1})"])
@pytest.mark.parametrize("body", ["local r = $ return r", "return ($)", "return tonumber($, 10)"])
def test_a_loop_returns_a_result_although_a_closure_follows(ours, loop, body):
    body = body.replace("$", "redis.call('INCR', ARGV[1])")
    script = f"for {loop} do {body} end table.sort(ARGV, function(a, b) return a < b end)"
    assert [ours.eval(script, 0, f"count{number}") for number in range(6)] == [1] * 6


PRELUDE = """local seen, outer = {}
local function see(...)
    for n = 1, select('#', ...) do
        local value = select(n, ...)
        if type(value) == 'table' then value = value.err or value.ok or #value end
        seen[#seen + 1] = tostring(value)
    end
end
local function tail(...) return redis.call(...) end
"""
# $ is any command, and @ a write with a small positive result.
FORMS = [
    "redis.call($)",
    "redis.pcall($)",
    "redis.call(unpack({$}))",
    "see(redis.call($))",
    "see((redis.pcall($)))",
    "tail($)",
    "see(tail($), 1)",
    "pcall(redis.call, $)",
    "see((pcall(redis.call, $)))",
    "see(pcall(tail, @))",
    "local ok, r = pcall(redis.call, $) see(ok)",
    "local ok, r = pcall(redis.call, $) if ok then see(r) end",
    "local a, b, r = pcall(pcall, redis.call, @) outer = r",
    "local a, b = pcall(pcall, redis.call, $) see(a, b)",
    "see((pcall(function() redis.call($) see('after') end)))",
    "xpcall(function() return redis.call($) end, function() see('handled') end)",
    "local ok, r = xpcall(function() return redis.call(@) end, see) outer = r",
    "local r = redis.call($)",
    "outer = redis.call($)",
    "local r = redis.call($) local function get() return r end see(get())",
    "local r = redis.call($) for n = 1, 2 do see(n) end see(r)",
    "local r = redis.call($) for k in pairs({1}) do see(k) end see(r)",
    "local r = redis.call($) " + "see() " * 40 + "see(r)",
    "local r = redis.call($) if outer then r = 0 end see(r)",
    "local r for n = 1, 2 do see(r) r = redis.call($) end",
    "local n = 0 repeat n = n + 1 local r = redis.call(@) until r or n > 2 see(n)",
    "if redis.call($) then see('yes') end",
    "if redis.call($) == 1 then see('one') end",
    "outer = redis.call($) or 'none'",
    "outer = not redis.call($)",
    "outer = 'a' .. redis.call(@) .. 'b'",
    "outer = #seen + redis.call(@)",
    "outer = seen[redis.call(@)]",
    "see(unpack({redis.call($), redis.call($)}))",
    "for n = 1, redis.call(@) do outer = n end",
    "for n in function(s, n) if not n then return s end end, redis.call(@) do outer = n end",
    "for r in redis.call, 'INCR', 'count1' do outer = r break end",
    "see((function() local r = redis.call($) return r end)())",
    "see((function(...) return 1, redis.call(...), 2 end)($))",
    "see(('INCR count2'):gsub('(%w+) (%w+)', redis.call))",
    "string.gsub('INCR count3', '(%w+) (%w+)', redis.call)",
    "table.foreach({1, 2}, function(n) see(n) return redis.call(@) end)",
    "see(table.foreach({INCR = 'count4'}, redis.call))",
    "outer = setmetatable({}, {__index = function() return redis.call($) end}).x",
    "setmetatable({}, {__newindex = function() return redis.call($) end}).x = 1",
    "outer = setmetatable({}, {__concat = function() return redis.call($) end}) .. 'x'",
    "outer = setmetatable({}, {__call = function() return redis.call($) end})()",
    "outer = coroutine.wrap(function() return redis.call(@) end)()",
    "see(coroutine.wrap(function() return pcall(redis.call, @) end)())",
    "see((coroutine.resume(coroutine.create(function() redis.call($) see('after') end))))",
    "local f = coroutine.wrap(function() redis.call(@) coroutine.yield() return tail(@) end) f() see(f())",
    "for n = 1, 100 do redis.call('INCRBY', 'count' .. n % 6, n % 2) end",
]
PLACES = [
    "do % end",
    "for _ = 1, 2 do % end",
    "for _ in ipairs({1}) do % end",
    "do local function f() % end f() end",
]
COMMANDS = [
    "SET text? 5", "INCR text?", "APPEND text? 1", "GET text?", "GETDEL text?", "UNLINK text?",
    "DEL text? list? text?", "MSET text? 1 text? 2", "EXISTS text? list?", "EXPIRE list? 1000",
    "RPUSH list? a", "LPOP list?", "LLEN list?", "RPOPLPUSH list? list?", "COPY text? text?",
]  # fmt: skip
FAILING = ["LPUSH text? a", "INCR list?", "SET text? 1 EX 0", "LSET list? 9 a"]
KEYS = [f"{kind}{number}" for kind in ("text", "list", "count") for number in range(6)]
STATE = """local all = {}
for n, key in ipairs(KEYS) do
    local is_list = redis.call('TYPE', key).ok == 'list'
    all[n] = {is_list and redis.call('LLEN', key) or redis.call('GET', key), redis.call('TTL', key) > 0}
end
return all"""


def random_script(chance):
    def command(match):
        text = chance.choice(FAILING if chance.random() < 0.1 else COMMANDS)
        words = ("INCR count?" if match[0] == "@" else text).split()
        return ", ".join(repr(word.replace("?", str(chance.randrange(6)))) for word in words)

    lines = [chance.choice(PLACES).replace("%", form) for form in chance.choices(FORMS, k=4)]
    body = re.sub("[$@]", command, "".join(f"{line} see(outer)\n" for line in lines))
    return f"{PRELUDE}{body}return seen", chance.sample(KEYS, chance.randrange(3))


@pytest.mark.slow_after_first
@pytest.mark.parametrize("seed", range(scaled(3, 60)))
def test_random_scripts_do_what_they_do_in_redis(ours, original, seed):
    def outcome(client, scripts, way):
        # An error in a tail call has another line number.
        results = [str(result).partition(" script: ")[0] for result in evaluate(client, scripts, way)]
        return results, client.eval(STATE, len(KEYS), *KEYS)

    chance = random.Random(seed)
    original.flushall()
    for way in ["alone", "pipeline", "transaction"] * 20:
        scripts = [random_script(chance) for _ in range(3)]
        assert outcome(ours, scripts, way) == outcome(original, scripts, way), (way, scripts)


def test_a_table_that_contains_itself_ends_in_an_error(instance):
    script = "local a = {} a[1] = {a} return a"
    with closing(Wire(instance.resp_port)) as wire:
        wire.ask(f'EVAL "{script}" 0\r\n'.encode(), b"*1\r\n" * 100 + b"-ERR reached lua stack limit\r\n")
    with shmcache.connect(instance.url, timeout=60) as client:
        result = client.eval(script, 0)
    for _ in range(100):
        (result,) = result
    assert isinstance(result, ResponseError)


@pytest.mark.slow
def test_a_table_that_contains_itself_twice_is_too_large(ours):
    with pytest.raises(redis.ResponseError, match="too large"):
        ours.eval("local a = {} a[1], a[2] = a, a return a", 0)
