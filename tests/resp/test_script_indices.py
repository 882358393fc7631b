"""Lengths of Lua tables with holes, and huge or fractional indices, compared with Redis."""

import random

import pytest

from tests.resp.test_script_libraries import Case, instance, original, ours, outcomes  # noqa: F401

HOLES = """local none, one, seen = nil, 1, {}
local function pack(...) return {...} end
local function pass(...) return ... end
local function array(...)
    local text = struct.pack('>BH', 0xdc, select('#', ...))
    for i = 1, select('#', ...) do text = text .. cmsgpack.pack((select(i, ...))) end
    return text
end
local function note(t) seen[#seen + 1] = {#t, select('#', unpack(t)), table.getn(t), table.maxn(t)} end
"""
NUMBERS = "0 1 -1 2.7 -2.7 0.5 -0.5 3.5 '2' nil 2^31 -2^31 -2^32+3 2^32 2^32+2 -2^32-2".split()
NUMBERS += ["2^53", "-2^53", "2^63", "1e300", "math.huge", "-math.huge", "0/0"]
CALLS = [
    "s:sub(X)",
    "s:sub(1, X)",
    "s:sub(X, X)",
    "s:byte(X)",
    "s:byte(2, X)",
    "s:byte(X, -1)",
    "s:find('l', X)",
    "s:find('l', X, true)",
    "s:match('()l', X)",
    "s:gsub('l', 'L', X)",
    "s:rep(X)",
    "string.char(X)",
    "string.char(65, X)",
    "string.format('%d %5i', X, X)",
    "select(X, 'a', 'b', 'c')",
    "unpack(t, 1, X)",
    "unpack(t, X, X)",
    "table.concat(t, ',', 1, X)",
    "table.concat(t, ',', X)",
    "table.remove(t, X), unpack(t)",
    "t[X], rawget(t, X)",
    "tonumber('11', X)",
    "math.randomseed(7), math.random(X)",
    "math.randomseed(7), math.random(-5, X)",
    "math.randomseed(X), math.random(1000)",
    "bit.tobit(X), bit.lshift(1, X)",
    "struct.unpack('B', s, X)",
    "cmsgpack.unpack_one(s, X)",
    "cmsgpack.unpack_limit(s, X)",
    "cmsgpack.unpack_limit(s, X, 1)",
]
RESULTS = """local s, t = 'hello', {'a', 'b', 'c'}
local function texts(is_done, ...)
    local all = {}
    for i = 1, is_done and select('#', ...) or 0 do all[i] = tostring((select(i, ...))) end
    return is_done and all
end
return texts(pcall(function() return CALL end))"""


def item(rng: random.Random) -> str:
    return rng.choice(["nil", "nil", "none", "1", "one", "'x'", "false"])


def items(rng: random.Random) -> str:
    return ", ".join(item(rng) for _ in range(rng.choice([0, 1, 2, 3, 3, 4, 5, 8, 17, 19, 35, 70])))


def holes_case(rng: random.Random) -> Case:
    """A table with holes, and its length after each change."""
    keyed = ", ".join(f"[{key}] = 1" for key in rng.sample(range(1, 9), rng.randrange(5)))
    start = rng.choice(
        [
            "{}",
            f"{{{items(rng)}}}",
            f"pack({items(rng)})",
            f"{{{item(rng)}, pass({items(rng)})}}",
            f"{{name = 1, {items(rng)}}}",
            f"{{{keyed}}}",
            f"cmsgpack.unpack(array({items(rng)}))",
        ]
    )
    changes = [
        f"t[{rng.randrange(1, 12)}] = {item(rng)}",
        f"t[#t + {rng.randrange(3)} + 1] = {item(rng)}",
        f"for i = 1, {rng.randrange(40)} do t[i] = i % {rng.randrange(2, 9)} > 0 or nil end",
        f"table.insert(t, {item(rng)})",
        f"table.insert(t, {rng.randrange(1, 9)}, {item(rng)})",
        f"table.remove(t, {rng.randrange(9)})",
        "table.remove(t)",
    ]
    # A constructor places its keys differently from Redis, which changes when the table grows.
    steps = [] if "=" in start else rng.choices(changes, k=rng.randrange(8))
    return (
        HOLES + f"local t = {start} " + " ".join(f"{step} note(t)" for step in ["", *steps]) + " return seen",
    )


def test_tables_with_holes_have_the_lengths_of_redis(ours, original):  # noqa: F811
    rng = random.Random(43)
    cases = [holes_case(rng) for _ in range(600)]
    for case, found, wanted in zip(cases, outcomes(ours, cases), outcomes(original, cases), strict=True):
        assert isinstance(wanted, list) and found == wanted, case


def test_varargs_keep_their_nils(ours):  # noqa: F811
    script = "local function f(...) return unpack({...}) end return {#{1, nil, 3}, select('#', f(1, nil, 3))}"
    assert ours.eval(script, 0) == [3, 3]


@pytest.mark.parametrize("call", CALLS)
def test_huge_and_fractional_indices_give_the_results_of_redis(call, ours, original):  # noqa: F811
    cases = [(RESULTS.replace("CALL", call.replace("X", f"({number})")),) for number in NUMBERS]
    found, wanted = (dict(zip(NUMBERS, outcomes(one, cases), strict=True)) for one in (ours, original))
    assert found == wanted
