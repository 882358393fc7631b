"""Values are stored as in the previous release, and the table of recent dict keys changes none of them."""

import random

import msgpack

from shmcache import _engine
from shmcache.cache.encoding import packing
from tests.support.checkout import ROOT
from tests.support.stored_bytes import SEEDS, digest


def test_stored_bytes_equal_those_of_the_previous_release():
    recorded = (ROOT / "tests/fixtures/stored-bytes.txt").read_text().splitlines()[1:]
    assert list(map(digest, SEEDS)) == recorded


def test_more_dict_keys_than_the_table_holds():
    chance = random.Random(0)
    for _ in range(20):
        value = {
            "".join(chance.choices("abä\0\udc80", k=chance.randrange(12))): number for number in range(1_000)
        }
        assert packing.unpack(packing.pack(value)) == value


def test_dict_keys_are_shared_between_values():
    first, second = (packing.unpack(packing.pack({"customer": number})) for number in range(2))
    assert next(iter(first)) is next(iter(second))


def test_a_callback_may_unpack_another_dict():
    unpack = _engine.ValueUnpacker({}, lambda _: unpack(msgpack.packb({"inner": 1})))
    assert unpack(msgpack.packb({"outer": msgpack.ExtType(1, b""), "inner": 2})) == {
        "outer": {"inner": 1},
        "inner": 2,
    }
