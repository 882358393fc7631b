"""What goes into a cache comes out equal; plain clients share text and integers; pickles need a known writer."""

import collections
import dataclasses
import enum
import json
import random
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from pathlib import Path
from uuid import UUID
from zoneinfo import ZoneInfo

import numpy as np
import pyarrow
import pytest
import redis
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from shmcache import _engine
from shmcache.cache.encoding.values import Codec, Envelope, envelope_of
from shmcache.errors import DataError
from tests.support.tiers import scaled

FIXTURE = Path(__file__).parents[1] / "fixtures/cache-values-1.json"
EVERYDAY = [
    *("", "text", "7", "-7", "007", "-0", " 7", "9" * 19, "ä\0", "\udc80", "x" * 513, b"", b"7", b"text", b"\xc1S\x01"),
    *(0, -1, 2**63 - 1, -(2**63), 2**63, -(10**40), None, True, False, 1.0, float("inf"), 1 + 2j, Decimal("1.10")),
    *((), [()], {(1, 2): {3}, None: frozenset()}, UUID(int=7), date(1, 1, 1), time(1, 2, fold=1), timedelta(-1, 2, 3)),
    datetime(2026, 10, 25, 2, 30, tzinfo=ZoneInfo("Europe/Berlin"), fold=1),
    *(datetime.max, datetime(2026, 1, 1, tzinfo=UTC), datetime(2026, 1, 1, tzinfo=timezone(timedelta(hours=2), "X"))),
    *(np.float32(1.5), np.datetime64("2026-01-01"), {"inner": np.arange(3)}),
    *(np.arange(6).reshape(2, 3), np.arange(6.0).reshape(2, 3).T, np.arange(9)[::2], np.zeros((0, 2)), np.array(5)),
    *(np.array(["a", "bc"]), np.array([1], ">u2"), np.array([1], "M8[ns]"), pyarrow.table({"a": [1, None]})),
]
Point = collections.namedtuple("Point", "x y")
Colour = enum.IntEnum("Colour", "RED")
loaded = []


@dataclasses.dataclass
class User:
    name: str

    def __setstate__(self, state):
        loaded.append(state)
        self.__dict__ = state


def test_everyday_values_keep_value_and_type(cache):
    for tags in ((), ["t"]):
        cache.set_many(dict(enumerate(EVERYDAY)), tags=tags)
        assert [repr(cache.get(key, "missing")) for key in range(len(EVERYDAY))] == list(map(repr, EVERYDAY))


hashables = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False) | st.text() | st.binary() | st.integers().map(str)
    | st.decimals(allow_nan=False) | st.uuids() | st.dates() | st.datetimes() | st.timedeltas(),
    lambda inner: st.lists(inner).map(tuple) | st.frozensets(inner),
    max_leaves=5,
)  # fmt: skip


@pytest.mark.slow
@settings(derandomize=True, database=None, deadline=None, max_examples=scaled(50, 150), suppress_health_check=list(HealthCheck))
@given(st.recursive(hashables, lambda inner: st.lists(inner) | st.sets(hashables) | st.dictionaries(hashables, inner), max_leaves=8))
def test_random_values(local, value):
    local["k"] = value
    assert (local["k"], type(local["k"])) == (value, type(value))


def test_values_of_version_1_are_read():
    stored = [bytes.fromhex(text) for text in json.loads(FIXTURE.read_text())]
    assert [repr(Codec((b"secret",)).decode(b"k", data)) for data in stored] == list(map(repr, [*EVERYDAY, range(3)]))
    assert envelope_of(stored[-1])[0][:3] == (_engine.VALUE_PICKLE, 1 << 41, [(b"tag:t", b"12345678")])


def test_an_array_is_a_copy_of_its_own(local):
    local["k"] = np.zeros(1000)
    local["k"][0] = 1
    assert not local["k"].any()


@pytest.mark.needs_server
def test_redis_clients_share_text_and_integers(cache, instance, prefix):
    with redis.Redis(port=instance.resp_port) as other:
        cache.set_many({"text": "grüß", "number": 41})
        assert (other.get(prefix + "text").decode(), other.incr(prefix + "number")) == ("grüß", 42)
        other.set(prefix + "bytes", b"\xc1S\x01\x01\0\x01\0\0")
    assert cache.get_many(["text", "number", "bytes"]) == {"text": "grüß", "number": 42, "bytes": b"\xc1S\x01\x01\0\x01\0\0"}


@pytest.mark.slow_after_first
def test_damaged_payloads_are_misses_or_values(local, client, prefix):
    chance, codec = random.Random(1), Codec(())
    for value in EVERYDAY[:-1] * 30:
        data = bytearray(codec.encode(b"", value, 1 << 60))
        data[chance.randrange(len(data))] = chance.randrange(256)
        client.set(prefix + "k", data[: chance.choice([None, -1])])
        local.get("k")
    assert local.stats()["refused"] > 100
    client.set(prefix + "k", _engine.write_envelope(*Envelope(_engine.VALUE_ARRAY, shape=("O", False, [1]))) + b"pointer!")
    assert "k" not in local


@pytest.mark.parametrize("value", [User("Ann"), Point(1, 2), Colour.RED, collections.OrderedDict(a=1), np.array([None])], ids=repr)
@pytest.mark.needs_server
def test_other_types_need_keys_where_others_can_write(make, value):
    with pytest.raises(DataError, match=rf"value\[<key 0>\]\[1\] is a {type(value).__name__}.*pickle="):
        make().set("k", {"a": [0, value]})
    sealing = make(pickle=["secret"])
    sealing.set("k", value)
    assert repr(sealing.get("k")) == repr(value)


@pytest.mark.needs_server
def test_only_pickles_with_a_right_seal_are_loaded(make, client, prefix):
    make(pickle=["old"]).set("k", User("Ann"))
    assert make(pickle=["new", "old"]).get("k") == User("Ann")
    stored = client.get(prefix + "k")
    unsealed = Codec((), lambda: True).encode(b"", User("Eve"))
    client.mset({prefix + "moved": stored, prefix + "unsealed": unsealed})
    loaded.clear()
    assert make(pickle=["new"]).get("k") is None
    assert make().get_many(["k", "unsealed"]) == {}
    client.set(prefix + "k", stored.replace(b"Ann", b"Eve"))
    reader = make(pickle=["old"])
    assert [reader.get(key) for key in ("k", "moved", "unsealed")] == [None] * 3
    assert (loaded, reader.stats()["refused"]) == ([], 3)


def test_what_pickle_cannot_store(make):
    sealing, circle = make(pickle="secret"), []
    with pytest.raises(DataError, match="cannot store a function"):
        sealing.set("k", lambda: 1)
    circle.append(circle)
    sealing.set("k", circle)
    assert (found := sealing.get("k"))[0] is found
