"""Memoized calls have the keys and errors of the previous release, whose results are misses."""

import contextlib
import json
import random
import subprocess
import sys

import pytest

from shmcache.limits import MEMO_ARGUMENT_CHARACTERS_MAX
from tests.support.instance import running_instance
from tests.support.releases import LATEST, cases, release_python
from tests.support.seeds import run_seed
from tests.support.tiers import scaled

START = """
import asyncio, dataclasses, enum, functools, inspect, json, logging, sys
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from pathlib import Path, PurePosixPath
from uuid import UUID
import shmcache

logging.disable()
cache = shmcache.Cache(sys.argv[1], when_down="raise", timeout=30)
RATE, NAMES = 1, ["ann"]

class Number(int): pass
class Text(str): pass
class Loud(str):
    def __repr__(self): return "LOUD"
class Color(enum.Enum): RED = 1
class Level(enum.IntEnum): LOW = 1
class Mode(enum.StrEnum): FAST = "a"
@dataclasses.dataclass(frozen=True)
class Point:
    real: object

def passing(function):
    @functools.wraps(function)
    def wrapper(*args, **kwargs): return function(*args, **kwargs)
    return wrapper

def injecting(function):
    @functools.wraps(function)
    def wrapper(*args, **kwargs): return function(0, *args, **kwargs)
    return wrapper

def closure(factor):
    return cache.memoize(600)(lambda a: factor)
doubled, tripled = closure(2), closure(3)

@cache.memoize(600)
def reads_globals(a): return [RATE, NAMES]

class Shop:
    id = 7
    @cache.memoize(600, key="shop:{self.id}:{a}")
    def price(self, a): return 1
    @cache.memoize(600, ignore=["self"])
    def stock(self, a): return 1
    @classmethod
    @cache.memoize(600, key="{cls.__name__}:{a}")
    def find(cls, a): return 1
    @staticmethod
    @cache.memoize(600)
    def tax(a): return 1
class Outlet(Shop): pass
"""
END = """
def serve(loop):
    def attempt(function, args, kwargs):
        try:
            result = function(*args, **kwargs)
            return ascii(loop.run_until_complete(result) if inspect.iscoroutine(result) else result)
        except shmcache.errors.DataError:
            # The previous release's text quotes the key.
            return "raises DataError"
        except Exception as error:
            return f"raises {type(error).__name__}: {error}"

    def call(function, /, *args, **kwargs):
        own = [function.__self__] if inspect.ismethod(function) else []
        misses = function.cache_info().misses
        found = {"result": attempt(function, args, kwargs), "loads": function.cache_info().misses - misses}
        found["key"] = attempt(function.key, [*own, *args], kwargs)
        if not found["result"].startswith("raises"):
            key = function.key(*own, *args, **kwargs)
            found["stored"] = cache.client.exists(key.encode(errors="surrogatepass"))
            if not found["loads"]:
                cache.delete(key)
        return found

    for line in sys.stdin:
        print(json.dumps(eval(line, globals(), {"call": call})), flush=True)

with cache, asyncio.Runner() as runner:
    serve(runner.get_loop())
"""
"""Evaluates each input line. A hit deletes its result, so that the next call of either release is a miss."""

VALUES = r"""
0; 1; -1; 2**63 - 1; 2**63; -2**63; -2**63 - 1; 2**64; 10**40; -10**250; 10**4000; True; False; None; ...
Number(1); Text('a'); Loud('a'); Color.RED; Level.LOW; Mode.FAST; Point(1); Point('1'); int
0.0; -0.0; 1.0; 0.1; 1e16; 1e-7; 5e-324; float('nan'); float('-inf'); 1j
''; '1'; 'a:b'; "'"; '"'; '\'"'; '\\'; '\0'; '\t\n\r'; '\x7f'; '\x80\xa0\xad'; '\xe9'; '\u2028'; '{a}'
'\U0001f600'; '\U000e0001'; '\ud800'; '\udc80'; '**********'; '<a at 0x7f0000000000>'
b''; b'a'; b"'\xff\0"; bytearray(b'a'); Decimal('1.0'); Decimal('1.00'); Decimal('NaN'); UUID(int=5)
date(2026, 1, 2); time(3, 4); timedelta(-1, 5); datetime(2026, 1, 2); datetime(2026, 1, 2, fold=1)
datetime(2026, 1, 2, tzinfo=UTC); datetime(2026, 1, 2, tzinfo=timezone(timedelta(hours=2), 'X'))
Path('/a b'); PurePosixPath('a'); (); (1,); [1, '1']; {'b': 1, 'a': 2}; {8, 0, 1}; frozenset(); range(3)
""".strip().replace("\n", "; ").split("; ")  # fmt: skip
CHARACTERS = "a '\"\\\0\n\x7f\xe9\xad\u20ac\U0001f600"
SIGNATURES = [
    "",
    "a",
    "a, /",
    "*, a",
    "a={}",
    "a, b",
    "a, /, b={}, *, c={}",
    "a={}, b={}, /",
    "a, *, b, c={}",
    "a, type={}, len={}, repr={}",
    "*args",
    "**kwargs",
    "a, /, b={}, *args, c={}, **kwargs",
]
PATTERN = "key='k:{a}:{b}'"
OPTIONS = [
    PATTERN,
    "ignore=['b']",
    "ignore=[0]",
    "hash_key=True",
    "version=2",
    "tags=['t:{a.__class__.__name__}']",
    "key=lambda a, b=0: ascii((a, b))",
    "key=lambda a, b=0: (a, b)",
    "key='k:{a}:{b}', hash_key=True",
    "key='k:{a}', ignore=['b']",
    "key='constant', ignore=['a', 'b']",
    *(
        f"key='k:{fields}'"
        for fields in ("{b}{a}{a}", "{{{a}}}\xe9{b}.", "{a!r}:{b!s}", "{a!a:>9}:{b}", "{a:03}:{b}")
    ),
    *(f"key='k:{fields}'" for fields in ("{a:.2f}:{b}", "{a.real}:{b}", "{a[0]}:{b}", "{a!s:{b}}")),
]
OTHERS = "doubled tripled reads_globals Shop().price Outlet().price Shop().stock Outlet.find Shop.tax".split()


def value(rng):
    """The source of an argument."""
    match rng.randrange(8):
        case 0 | 1:
            return str(rng.randint(-9, 9) ** rng.randrange(25))
        case 2 | 3:
            return ascii("".join(rng.choices(CHARACTERS, k=rng.randrange(5))))
        case 4:
            return rng.choice(["[{}, {}]", "({}, {})", "{{'b': {}, 'a': {}}}"]).format(value(rng), value(rng))
    return rng.choice(VALUES)


def arguments(rng, signature):
    """Each is passed by position, by keyword or not at all. Some of the calls are wrong."""
    by_position, by_keyword, is_named = [], [], False
    for at, parameter in enumerate(parameters := signature.split(", ") if signature else []):
        name, has_default, _ = parameter.partition("=")
        if name == "**kwargs":
            by_keyword += [
                f"{word}={value(rng)}" for word in rng.sample(["z", "y", "self"], rng.randrange(3))
            ]
        elif name.startswith("*"):
            by_position += [value(rng) for _ in range(0 if is_named or name == "*" else rng.randrange(3))]
            is_named = True
        elif name != "/" and rng.random() < (0.4 if has_default else 0.03):
            is_named = True
        elif name != "/":
            is_named |= rng.random() < (0.03 if "/" in parameters[at:] else 0.3)
            by_keyword.append(f"{name}={value(rng)}") if is_named else by_position.append(value(rng))
    by_position += ["0"] * (rng.random() < 0.05)
    by_keyword += ["unknown=0"] * (rng.random() < 0.05)
    return ", ".join(by_position + by_keyword)


def program_and_lines(rng):
    """A script, and the expressions that it is to evaluate."""
    shapes = [(signature, "", "def") for signature in SIGNATURES]
    shapes += [("a, b={}", options, "def") for options in OPTIONS]
    for start in "async def", "@passing\ndef", "@injecting\ndef":
        shapes += [("a, b={}", options, start) for options in ("", PATTERN)]
    source, functions = START, dict.fromkeys(OTHERS, "a")
    for number, (signature, options, start) in enumerate(shapes):
        parameters = signature.format(*(value(rng) for _ in range(3)))
        source += f"\n@cache.memoize(600, {options})\n{start} f{number}({parameters}): return {number}\n"
        functions[f"f{number}"] = signature.removeprefix("a, ") if "injecting" in start else signature
    calls = [(name, arguments(rng, one)) for name, one in functions.items() for _ in range(scaled(6, 100))]
    plain, pattern = f"f{SIGNATURES.index('a')}", f"f{len(SIGNATURES) + OPTIONS.index(PATTERN)}"
    calls += [(name, one + rest) for name, rest in ((plain, ""), (pattern, ", 0")) for one in VALUES]
    calls += [(name, wrong) for name in (plain, pattern) for wrong in ("", "1, 2, 3", "1, a=1", "1, z=1")]
    # The limit falls among these lengths, whether it counts characters, their escapes or their bytes.
    for unit, width in (
        ("'a'", 1),
        (r"'\xe9'", 1),
        (r"'\xe9'", 2),
        (r"'\n'", 2),
        (r"'\U0001f600'", 4),
        ("b'a'", 1),
    ):
        longest = MEMO_ARGUMENT_CHARACTERS_MAX // width
        calls += [(plain, f"{unit} * {length}") for length in range(longest - 8 // width, longest + 2)]
    rng.shuffle(calls)
    lines = [f"call({name}, {given})" for name, given in calls]
    for change in "globals().update(RATE=2)", "NAMES.append('bob')", "globals().update(RATE=1)":
        lines += [change, "call(reads_globals, 1)"]
    return source + END, lines


@contextlib.contextmanager
def evaluator(*command):
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:

        def evaluate(line):
            print(line, file=process.stdin, flush=True)
            return json.loads(process.stdout.readline())

        yield evaluate


@pytest.mark.parametrize("release", cases(LATEST))
def test_both_releases_use_one_key_and_each_has_its_own_result(release, tmp_path):
    """So a deletion by either reaches both. A call that fails has the same error in both releases."""
    source, lines = program_and_lines(random.Random(run_seed()))
    (script := tmp_path / "main.py").write_text(source, encoding="utf-8")
    shared = 0
    with (
        running_instance(workers=1) as instance,
        evaluator(release_python(release), script, instance.url) as old,
        evaluator(sys.executable, script, instance.url) as new,
    ):
        for line in lines:
            expected = old(line)
            if not expected or "stored" not in expected:
                assert new(line) == expected, line
                continue
            miss, hit = expected | {"loads": 1}, expected | {"loads": 0}
            assert [expected, new(line), new(line)] == [miss, miss, hit], line
            shared += 1
    assert 0.7 * len(lines) < shared < 0.95 * len(lines)
