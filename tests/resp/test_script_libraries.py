"""Lua 5.1's dialect, patterns, cjson, cmsgpack and struct, compared with Redis on seeded random input."""

import json
import random
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

from tests.support.instance import RunningInstance, running_instance, wait_until
from tests.support.programs import program_or_skip
from tests.support.real_redis import real_redis
from tests.support.units import A, B, line_to, receive, send

CASES = 400
Case = tuple[object, ...]
"""A script and its arguments."""


@pytest.fixture(scope="module")
def instance() -> Iterator[RunningInstance]:
    with running_instance(workers=2, resp="127.0.0.1:0", script_time=60_000) as found:
        yield found


@pytest.fixture(scope="module")
def ours(instance: RunningInstance) -> Iterator[redis.Redis]:
    with redis.Redis(port=instance.resp_port) as client:
        yield client


@pytest.fixture(scope="module")
def original() -> Iterator[redis.Redis]:
    program = program_or_skip("redis-server")
    with real_redis(program) as found:
        yield found.client


def outcomes(client: redis.Redis, cases: list[Case]) -> list[object]:
    with client.pipeline(transaction=False) as pipe:
        for script, *args in cases:
            pipe.execute_command("EVAL", script, 0, *args)
        return [str(one) if isinstance(one, Exception) else one for one in pipe.execute(raise_on_error=False)]


def value(rng: random.Random, depth: int = 0) -> object:
    """Objects have one key at most, because the order of keys differs from Redis."""
    match rng.randrange(7 if depth < 3 else 5):
        case 0:
            return rng.choice([None, True, False])
        case 1:
            return rng.choice([-1, 1]) * (2 ** rng.randrange(53) + rng.randrange(-1, 2))
        case 2:
            return rng.choice([rng.random() * 10.0 ** rng.randrange(-30, 30), rng.randrange(99) / 4])
        case 3 | 4:
            return "".join(rng.choices('ab"\\/\n\x01\x7fé😀', k=rng.choice([0, 1, 3, 40])))
        case 5:
            return [value(rng, depth + 1) for _ in range(rng.choice([0, 1, 3, 17 if depth else 2]))]
        case _:
            return {f"k{rng.randrange(9)}": value(rng, depth + 1) for _ in range(rng.randrange(2))}


def json_case(rng: random.Random) -> Case:
    text = json.dumps(value(rng), ensure_ascii=rng.random() < 0.5)
    if rng.random() < 0.5:
        at = rng.randrange(len(text))
        text = text[:at] + rng.choice(["", *'[]{},:"\\+-.0eux ']) + text[at + 1 :]
    return "return cjson.encode(cjson.decode(ARGV[1]))", text


def msgpack_case(rng: random.Random) -> Case:
    script = """
        local packed = cmsgpack.pack(cjson.decode(ARGV[1]), 'end')
        local is_read = pcall(cmsgpack.unpack, packed:sub(1, tonumber(ARGV[2])))
        local again = cmsgpack.pack(cmsgpack.unpack(packed))
        return {packed, again, tostring(is_read), (cmsgpack.unpack_one(packed))}"""
    return script, json.dumps(value(rng)), rng.randrange(1, 20)


def struct_case(rng: random.Random) -> Case:
    letters = [
        "b",
        "B",
        "h",
        "H",
        "i",
        "I3",
        "i5",
        "l",
        "L",
        "f",
        "d",
        "s",
        "c2",
        "x",
        "<",
        ">",
        "!",
        "!4",
        " ",
    ]
    form = " ".join(rng.choices(letters, k=rng.randrange(1, 7)))
    numbers = [rng.choice([-1, 1]) * rng.randrange(10, 2 ** rng.randrange(4, 40)) for _ in range(6)]
    script = """
        local packed = struct.pack(ARGV[1], unpack(ARGV, 2))
        local is_read = pcall(struct.unpack, ARGV[1], packed:sub(2))
        return {packed, table.concat({struct.unpack(ARGV[1], packed)}, ' '), tostring(is_read)}"""
    return script, form, *numbers


def pattern_case(rng: random.Random) -> Case:
    classes = ["a", "b", ".", "%a", "%d", "%S", "[ab]", "[^a-b]", "%("]
    items = [one + count for one in classes for count in ("", "*", "+", "-", "?")]
    items += ["()", "(a*)", "(.)", "(%d?)", "%b()", "%f[%a]"] * 3
    pattern = (
        rng.choice(["", "", "^"])
        + "".join(rng.choices(items, k=rng.randrange(4)))
        + rng.choice(["", "", "$"])
    )
    script = """
        local text, pattern, start, all = ARGV[1], ARGV[2], tonumber(ARGV[3]), {}
        for one, other in text:gmatch(pattern) do all[#all + 1] = {one, other} end
        return {{text:find(pattern, start)}, {text:match(pattern, start)}, all,
            {text:gsub(pattern, '<%0%1%%>')}, {text:gsub(pattern, {a = 1, b = false}, 2)},
            {text:gsub(pattern, function(_, second) return second end)}}"""
    return script, "".join(rng.choices("aab1 ()", k=rng.randrange(9))), pattern, rng.randrange(-10, 11)


def dialect_case(rng: random.Random) -> Case:
    text = "".join(
        rng.choices(["a", "\\:", "\\\\", "\\'", "\\-", "\\n", "\\65", "--", "[[", '"', "arg"], k=4)
    )
    before = rng.choice(
        ["", "-- end '\n", "--[[ ... ]]", "if x then do end end", "local s = [=[ ]] ... \\: ]=]"]
    )
    used = rng.choice(["arg.n", "#arg", "arg[1]", "(function() return arg[2] end)()", "select('#', ...)"])
    passed = ", ".join(rng.choices(["1", "'b'"], k=rng.randrange(1, 5)))
    return (f"local function f(x, ...) {before} return {{'{text}', {used}}} end return f({passed})",)


@pytest.mark.parametrize("make", [json_case, msgpack_case, struct_case, pattern_case, dialect_case])
def test_random_input_gives_the_results_of_redis(
    make: Callable[[random.Random], Case], ours: redis.Redis, original: redis.Redis
):
    rng = random.Random(28)
    cases = [make(rng) for _ in range(CASES)]
    expected = outcomes(original, cases)
    assert sum(not isinstance(one, str) for one in expected) > CASES / 2
    for case, found, wanted in zip(cases, outcomes(ours, cases), expected, strict=True):
        assert found == wanted, case


def test_names_of_newer_servers(ours: redis.Redis):
    assert ours.eval("return {server.call('echo', 'a'), type(os.clock())}", 0) == [b"a", b"number"]


def test_info_describes_the_instance(ours: redis.Redis):
    ours.flushall()
    ours.mset({f"k{number}": 1 for number in range(20)})
    whole = ours.eval("return redis.call('info')", 0).decode()
    assert "role:master\r\n" in whole
    assert "db0:keys=20,expires=0" in whole
    server = {ours.eval("return redis.call('info', 'server')", 1, key).decode() for key in "abcd"}
    assert len({text.partition("run_id:")[2][:40] for text in server}) == 1
    assert all("redis_version:7." in text and "role" not in text for text in server)


def test_pubsub_in_a_script(ours: redis.Redis):
    with ours.pubsub() as listener:
        listener.subscribe("news")
        assert listener.get_message(timeout=30)
        script = "return {redis.call('pubsub', 'numsub', 'news'), redis.call('pubsub', 'channels')}"
        assert ours.eval(script, 0) == [[b"news", 1], [b"news"]]


@pytest.mark.parametrize("code", ["UNAVAILABLE", "WIDER", "MOVED", "REPLAN"])
@pytest.mark.parametrize("ending", ["return {err = ARGV[1]}", "error({err = ARGV[1]})"])
def test_an_error_of_a_script_does_not_repeat_it(code: str, ending: str, ours: redis.Redis):
    for key in "abcd":
        ours.delete(key)
        with pytest.raises(redis.ResponseError, match=f"{code} try again"):
            ours.eval(f"redis.call('incr', KEYS[1]) {ending}", 1, key, f"{code} try again")
        assert ours.get(key) == b"1"


def counted(client: redis.Redis) -> list[int]:
    """The calls of EVAL, its failures, and the calls of INCRBY."""
    found = client.info("commandstats")
    fields = [("cmdstat_eval", "calls"), ("cmdstat_eval", "failed_calls"), ("cmdstat_incrby", "calls")]
    return [found.get(name, {}).get(field, 0) for name, field in fields]


def test_a_restarted_script_counts_once(ours: redis.Redis):
    evals, failed, increments = counted(ours)
    script = "redis.call('incrby', KEYS[1], 1) for n = 1, 20 do redis.call('set', 'undeclared' .. n, 1) end"
    for key in "abcd":
        ours.eval(script, 1, f"{{{key}}}restarted")
    assert counted(ours) == [evals + 4, failed, increments + 4]


@pytest.mark.parametrize("key_bytes", [1, 70_000], ids=["committed", "repeated"])
def test_the_scripts_of_a_round_count_once(key_bytes: int, instance: RunningInstance, ours: redis.Redis):
    """The other shard refuses a key that is too long, which aborts the round."""
    evals, failed, increments = counted(ours)
    script = ("EVAL", "return redis.call('incrby', KEYS[2], 1)", 2, B, A + "round")
    line = line_to(instance)
    send(line, [script, ("MSET", B, 1, A + "x" * key_bytes, 1)])
    # A shard of a busy host may not be locked in time.
    ran = receive(line)[0] != "UNAVAILABLE"
    assert counted(ours) == [evals + ran, failed, increments + ran]


def test_dbsize_follows_the_writes_of_each_database(ours: redis.Redis, original: redis.Redis):
    script = """
        redis.call('flushall')
        local sizes = {}
        for n = 1, 60 do
            redis.call('select', n % 3)
            redis.call(n % 5 == 0 and 'del' or 'incr', 'k' .. n % 7)
            sizes[n] = redis.call('dbsize')
        end
        return sizes"""
    for _ in range(2):
        assert ours.eval(script, 0) == original.eval(script, 0)


def test_deep_native_calls_are_an_error(ours: redis.Redis):
    chain = "local f = function() end for _ = 1, 5e4 do f = coroutine.wrap(f) end f()"
    with pytest.raises(redis.ResponseError, match="C stack overflow"):
        ours.eval(chain, 0)


@pytest.mark.parametrize(
    "nested", ["string.gsub('a', 'a' .. ('b?'):rep(1e5), f)", "load(coroutine.wrap(pieces))"]
)
def test_nested_buffers_share_the_memory_limit(nested: str, ours: redis.Redis):
    script = f"""
        local big, depth, f = ('x'):rep(2^20), 0
        local function pieces() for _ = 1, 8 do coroutine.yield(big) end f() end
        function f() depth = depth + 1 if depth < 10 then {nested} end end
        f()"""
    with pytest.raises(redis.ResponseError, match="too much memory"):
        ours.eval(script, 0)


def test_one_kill_ends_a_script_that_shares_a_round(ours: redis.Redis):
    """The other scripts of the round run again, and take effect once."""
    keys, count = ["a", "b", "c", "d"], "for _, key in ipairs(KEYS) do redis.call('incr', key) end "
    ours.delete(*keys)
    pipe = ours.pipeline(transaction=False)
    for ending in ("return 1", "while true do end", "return 3"):
        pipe.eval(count + ending, len(keys), *keys)

    def kill() -> bool:
        try:
            return bool(ours.script_kill())
        except redis.ResponseError:
            return False

    with ThreadPoolExecutor(1) as pool:
        results = pool.submit(pipe.execute, raise_on_error=False)
        wait_until(kill, 30)
        first, killed, last = results.result(30)
    assert (first, last, "SCRIPT KILL" in str(killed)) == (1, 3, True)
    assert ours.mget(keys) == [b"2"] * 4
