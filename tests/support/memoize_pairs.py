"""Seeded pairs of calls that differ in one thing: the code, a captured value or an argument.

`python -m tests.support.memoize_pairs URL FIRST_SEED COUNT` prints the findings of pairs in one process.
With a side (0 or 1) as a further argument it runs only that call of each pair, to pair two processes.
It uses only what the first release with `memoize` offers.
"""

import collections
import dataclasses
import datetime
import decimal
import enum
import fractions
import functools
import json
import logging
import random
import sys
import threading
import types
import typing

import numpy as np
import pandas as pd

import shmcache
from shmcache.errors import DataError

LOG = types.ModuleType("log")
"""The list of a module does not count in a fingerprint."""
LOG.loads = []
"""Grows with each run of a generated function."""


# --- values ---------------------------------------------------------------------------------------------
@dataclasses.dataclass
class Query:
    table: object


class UserQuery(Query):
    def __init__(self, table, user):
        super().__init__(table)
        self.user = user


@dataclasses.dataclass
class Scoped:
    table: object
    user: dataclasses.InitVar[object]

    def __post_init__(self, user):
        self.owner = user


@dataclasses.dataclass
class Rows(list):
    table: object


class SlotQuery(Query):
    __slots__ = ("user",)


class Plain:
    def __init__(self, first, second):
        self.first, self.second = first, second


class Forgetful(Plain):
    def __getstate__(self):
        return {"first": self.first}


class Pair(typing.NamedTuple):
    first: object
    second: object


class Tagged(np.ndarray):
    pass


class Score(np.float64):
    pass


class Money(decimal.Decimal):
    pass


class Day(datetime.date):
    pass


class Name(str):
    pass


class Offset(datetime.tzinfo):
    def __init__(self, hours):
        self.hours = hours

    def __repr__(self):
        return "Offset"

    def utcoffset(self, _):
        return datetime.timedelta(hours=self.hours)

    dst = tzname = lambda self, _: None


class Connection:
    """Its state is out of reach, as that of a socket is."""

    def __init__(self, state):
        self._local = threading.local()
        self._local.state = state


def with_user(value, user):
    value.user = user
    return value


def rows(table, item):
    made = Rows(table)
    made.append(item)
    return made


def local_record(number):
    @dataclasses.dataclass
    class Record:
        def total(self):
            return number

    return Record()


def local_enum(number):
    class Level(enum.Enum):
        LOW = 1

        def total(self):
            return number

    return Level.LOW


def defined(source, name):
    """As in a notebook, where a cell defines a name again."""
    module = sys.modules.setdefault("notebook", types.ModuleType("notebook"))
    exec(source, vars(module))
    return getattr(module, name)


LEAVES = {
    "int": lambda n: n,
    "number types": lambda n: [1, 1.0, True, "1"][n],
    "zeros": lambda n: [0.0, -0.0, decimal.Decimal("0"), decimal.Decimal("0.0")][n],
    "long text": lambda n: "x" * 300 + str(n) + "x" * 300,
    "buffers": lambda n: [b"abcd", bytearray(b"abcd"), memoryview(b"abcd"), memoryview(b"abcd").cast("I")][n],
    "dict order": lambda n: dict.fromkeys(["abc", "acb", "bac", "cba"][n], 0),
    "set": lambda n: {"a", "b", "c", str(n)},
    "frozenset": lambda n: frozenset({"a", "b", "c", n}),
    "range": range,
    "fraction": lambda n: fractions.Fraction(n, 7),
    "time zone": lambda n: datetime.datetime(2020, 1, 1, tzinfo=Offset(n)),
    "fold": lambda n: datetime.datetime(2020, 1, 1 + n // 2, fold=n % 2),
    "numpy scalar": np.float64,
    "numpy dtype": lambda n: np.zeros(2, ["i8", "f8", "u8", "m8[s]"][n]),
    "numpy shape": lambda n: np.zeros([(4,), (2, 2), (1, 4), (4, 1)][n]),
    "numpy middle": lambda n: np.where(np.arange(2000) == 1000, n, 0),
    "numpy mask": lambda n: np.ma.array(np.zeros(4), mask=np.arange(4) == n),
    "numpy record": lambda n: np.zeros(1, [("abcd"[n], "i4")]),
    "series index": lambda n: pd.Series([1, 2], index=[n, 9]),
    "frame columns": lambda n: pd.DataFrame(0, [0], list(["abc", "acb", "bac", "cba"][n])),
    "frame middle": lambda n: pd.DataFrame({"a": np.where(np.arange(200) == 100, n, 0), "b": "text"}),
    "categories": lambda n: pd.Categorical(["a"], ["a", str(n)]),
    "timestamp": lambda n: pd.Timestamp(n),
    "local class": local_record,
    "local enum": local_enum,
    "enum value": lambda n: enum.Enum("Size", {"SMALL": n}).SMALL,
    "redefined function": lambda n: defined(f"def total(): return {n}", "total"),
    "redefined class": lambda n: defined(f"class Rule:\n def total(self): return {n}", "Rule")(),
    "class constant": lambda n: defined(f"class Rate:\n n = {n}\n def total(self): return self.n", "Rate")(),
    "lambda": lambda n: lambda: n,
    "partial": lambda n: functools.partial(abs, n),
    "bound method": lambda n: fractions.Fraction(n).__abs__,
    "connection": Connection,
}
"""Each makes four different values, for n from 0 to 3."""

HOLDERS = {
    "list": lambda value: [0, value],
    "tuple": lambda value: (value, "a"),
    "dict": lambda value: {"b": value, "a": 0},
    "ordered dict": lambda value: collections.OrderedDict(a=value),
    "default dict": lambda value: collections.defaultdict(list, a=value),
    "deque": lambda value: collections.deque([value]),
    "namespace": lambda value: types.SimpleNamespace(user=value),
    "named tuple": lambda value: Pair(0, value),
    "dataclass": Query,
    "dataclass subclass": lambda value: UserQuery("orders", value),
    "dataclass attribute": lambda value: Scoped("orders", value),
    "dataclass slot": lambda value: with_user(SlotQuery("orders"), value),
    "dataclass list": lambda value: rows("orders", value),
    "object": lambda value: Plain(0, value),
    "__getstate__": lambda value: Forgetful(0, value),
    "array subclass": lambda value: with_user(np.zeros(1).view(Tagged), value),
    "numpy scalar subclass": lambda value: with_user(Score(1), value),
    "decimal subclass": lambda value: with_user(Money(1), value),
    "date subclass": lambda value: with_user(Day(2020, 1, 1), value),
    "str subclass": lambda value: with_user(Name("a"), value),
    "exception": lambda value: with_user(KeyError("a"), value),
}


def show(value):
    """What a function can observe of a value."""
    if isinstance(value, Connection):
        return f"connection {value._local.state}"
    if hasattr(value, "total"):
        return f"total {value.total()}"
    if callable(value):
        return f"returns {value()}"
    if isinstance(value, pd.DataFrame | pd.Series):
        return value.to_csv()
    if isinstance(value, pd.Categorical):
        return repr(list(value.categories))
    if isinstance(value, np.ndarray):
        parts = [value.dtype.descr, value.shape, value.tolist()]
    elif isinstance(value, dict):
        parts = [(key, show(item)) for key, item in value.items()]
    elif isinstance(value, list | tuple | collections.deque):
        parts = list(map(show, value))
    elif isinstance(value, set | frozenset):
        parts = sorted(map(show, value))
    elif isinstance(value, memoryview):
        parts = value.tolist()
    elif isinstance(value, datetime.datetime):
        parts = [value.isoformat(), value.fold]
    else:
        parts = [] if isinstance(value, Query | Scoped | Plain | types.SimpleNamespace) else [repr(value)]
    names = ("table", "user", "owner", "first", "second")
    return repr(
        [
            type(value).__name__,
            parts,
            [show(getattr(value, name, 0)) for name in names if hasattr(value, name)],
        ]
    )


def observed(value):
    LOG.loads.append(None)
    return show(value)


# --- callables ------------------------------------------------------------------------------------------
def variadic(*args, **kwargs):
    return observed((args, kwargs))


def second(seed, value=None):
    return observed(value)


def closure(value):
    def inner(seed):
        return observed(value)

    return inner


def late_closure(memoize, value):
    @memoize
    def inner(seed):
        return observed(assigned_later)

    assigned_later = value
    return inner


def decorator(value):
    @functools.wraps(second)
    def wrapper(*args, **kwargs):
        return second(*args, **kwargs) + show(value)

    return wrapper


def stacked(inner):
    return functools.wraps(inner)(lambda *args, **kwargs: inner(*args, **kwargs))


class ClassDecorator:
    def __init__(self, function, value):
        functools.update_wrapper(self, function)
        self.value = value

    def __call__(self, seed):
        return self.__wrapped__(seed, self.value)


def attribute(value):
    def inner(seed):
        return observed(inner.value)

    inner.value = value
    return inner


class Service:
    def __init__(self, value, memoize=None):
        if memoize:
            self.get = memoize(lambda seed: observed(self.value))
        self.value = value

    def read(self, seed):
        return observed(self.value)

    def read_many(self, seeds):
        return [observed(self.value) for _ in seeds]


def many(cache, load, seed):
    return cache.get_or_compute_many([seed], load)[seed]


def call(function, *args, **kwargs):
    return functools.partial(function, *args, **kwargs)


BY_VALUE = {
    "argument": lambda c, v, s: call(c.memoize(second), s, v),
    "keyword": lambda c, v, s: call(c.memoize(variadic), s, b=v, a=0),
    "wrapped argument": lambda c, v, s: call(c.memoize(stacked(second)), s, v),
    "default": lambda c, v, s: call(c.memoize(lambda seed, value=v: observed(value)), s),
    "default outside the pattern": lambda c, v, s: call(
        c.memoize(key="{seed}")(lambda seed, x=v: observed(x)), s
    ),
    "pattern field": lambda c, v, s: call(c.memoize(key="{seed}:{value}")(second), s, [v]),
    "closure": lambda c, v, s: call(c.memoize(closure(v)), s),
    "closure with a pattern": lambda c, v, s: call(c.memoize(key="{seed}")(closure(v)), s),
    "late closure": lambda c, v, s: call(late_closure(c.memoize, v), s),
    "wrapper": lambda c, v, s: call(c.memoize(decorator(v)), s),
    "stacked wrappers": lambda c, v, s: call(c.memoize(stacked(decorator(v))), s),
    "wrapper in lru_cache": lambda c, v, s: call(c.memoize(functools.lru_cache(0)(decorator(v))), s),
    "wrapper object": lambda c, v, s: call(c.memoize(ClassDecorator(second, v)), s),
    "partial": lambda c, v, s: call(c.memoize(functools.wraps(second)(call(second, value=v))), s),
    "function attribute": lambda c, v, s: call(c.memoize(attribute(v)), s),
    "bound method": lambda c, v, s: call(c.memoize(key="{seed}")(Service(v).read), s),
    "closure over self": lambda c, v, s: call(Service(v, c.memoize).get, s),
    "loader closure": lambda c, v, s: call(many, c, lambda seeds: [observed(v) for _ in seeds], s),
    "loader method": lambda c, v, s: call(many, c, Service(v).read_many, s),
}
"""Each takes the cache, the value and the seed, and returns the call."""


def edited(cache, seed, source):
    namespace = {"__name__": "edited", "LOG": LOG, "functools": functools, "memoize": cache.memoize}
    exec(f"def load(result):\n LOG.loads.append(None)\n return result\n{source}", namespace)
    return call(namespace["f"], seed)


EDITS = {
    "constant": "@memoize\ndef f(seed): return load({n})",
    "operator": "@memoize\ndef f(seed): return load((seed + 7) {operator} 3)",
    "nested function": "@memoize\ndef f(seed): return load([{n} for _ in 'a'])",
    "helper": "@memoize\ndef f(seed): return load(g())\ndef g(): return h()\ndef h(): return {n}",
    "helper's default": "def g(n={n}): return n\n@memoize\ndef f(seed): return load(g())",
    "cached helper": "@functools.cache\ndef g(): return {n}\n@memoize\ndef f(seed): return load(g())",
    "memoized helper": "@memoize\ndef g(seed): return {n}\n@memoize\ndef f(seed): return load(g(seed))",
    "global": "RATE = {n}\n@memoize\ndef f(seed): return load(RATE)",
    "global dict": "RATES = {{'a': {n}}}\n@memoize\ndef f(seed): return load(RATES['a'])",
    "global array": "import numpy\nA = numpy.full(1, {n})\n@memoize\ndef f(seed): return load(int(A[0]))",
    "property": "class A:\n n = property(lambda _: {n})\n@memoize\ndef f(seed): return load(A().n)",
    "base class": "class A:\n n = {n}\nclass B(A): ...\n@memoize\ndef f(seed): return load(B.n)",
    "wrapper": "def g(seed): return 1\nf = memoize(functools.wraps(g)(lambda seed: load(g(seed) + {n})))",
    "two methods": "class A:\n @memoize(key='a:{{seed}}')\n"
    " def m{n}(self, seed): return load({n})\nf = A().m{n}",
    "inherited method": "class A:\n @memoize(key='a:{{seed}}')\n"
    " def m(self, seed): return load(type(self).__name__)\n"
    "class B{n}(A): ...\nf = B{n}().m",
    "pattern ambiguity": "@memoize(key='{{a}}:{{b}}:{{seed}}')\ndef g(a, b, seed): return load(a)\n"
    "f = functools.partial(g, ':' * {n}, ':' * (3 - {n}))",
    "injected default": "def g(seed, n=1): return load(n)\n"
    "@memoize\n@functools.wraps(g)\ndef w(seed, **kwargs): return g(seed, **{{'n': 5, **kwargs}})\n"
    "f = functools.partial(w, **[{{}}, {{'n': 1}}][{n} % 2])",
    "injected argument": "def g(session, n=1, seed=0): return load(n)\n"
    "@memoize(key='{{n}}:{{seed}}')\n@functools.wraps(g)\n"
    "def w(*args, **kwargs): return g(None, *args, **kwargs)\n"
    "f = lambda seed: w({n}, seed=seed)",
}


class Uncached:
    """Stands for the cache in the undecorated call."""

    def memoize(self, function=None, **_):
        return function or (lambda decorated: decorated)

    def get_or_compute_many(self, arguments, load):
        return dict(zip(arguments, load(arguments), strict=True))


def pair_of(seed):
    """The names of its parts, and a function that takes a cache and a side and returns the call."""
    chance = random.Random(seed)
    numbers = chance.sample(range(4), 2)
    if chance.random() < 0.15:
        edit = chance.choice(list(EDITS))
        sources = [EDITS[edit].format(n=n, operator="+-*%"[n]) for n in numbers]
        return ["edit", edit], lambda cache, side: edited(cache, seed, sources[side])
    form, leaf = chance.choice(list(BY_VALUE)), chance.choice(list(LEAVES))
    holders = chance.choices(list(HOLDERS), k=chance.choice([0, 0, 1, 1, 2, 3]))

    def make(cache, side):
        value = LEAVES[leaf](numbers[side])
        for holder in holders:
            value = HOLDERS[holder](value)
        return BY_VALUE[form](cache, value, seed)

    return [form, leaf, *holders], make


def outcome(make, cache, side, kept):
    """Of two equal calls: `wrong`, `refused`, `uncached` if both ran the function, else `loaded` or `hit`."""
    expected = make(Uncached(), side)()
    try:
        kept.append(memoized := make(cache, side))
        before = len(LOG.loads)
        results = [memoized(), memoized()]
    except DataError:
        return "refused"
    return "wrong" if results != [expected] * 2 else ["hit", "loaded", "uncached"][len(LOG.loads) - before]


def run_pairs(url, seeds, sides=(0, 1)):
    """For each seed: the names of its parts, and the outcome of each side."""
    for seed in seeds:
        names, make = pair_of(seed)
        with shmcache.Cache(
            url, prefix="pairs:", ttl=600, pickle="key", when_down="raise", timeout=30
        ) as cache:
            kept = []
            yield seed, names, [outcome(make, cache, side, kept) for side in sides]


if __name__ == "__main__":
    logging.disable()
    url, first, count, *sides = sys.argv[1:]
    seeds = range(int(first), int(first) + int(count))
    print(json.dumps(list(run_pairs(url, seeds, list(map(int, sides)) or (0, 1)))))
