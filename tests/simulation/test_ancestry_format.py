"""An ancestry is read back as it was stored, or not at all."""

import random
from dataclasses import replace
from typing import get_args

import pytest

from shmcache.limits import ADDRESS_CHARS_MAX, MEMBERS_MAX, REPLICAS_MAX, TERMS_MAX
from shmcache.protocol.shm.bodies import Bodies
from shmcache.protocol.shm.replication import (
    BODY_BYTES,
    SHARDS_MAX,
    Followed,
    Fork,
    Identity,
    ReplicationRegion,
)
from shmcache.replication.succession import rules
from shmcache.replication.succession.ancestry import (
    Ancestry,
    Grant,
    Kind,
    Place,
    Split,
    Stored,
    Term,
    pack,
    unpack,
    usable,
)
from tests.simulation.network import Network


def random_record(chance):
    def some(make):
        return tuple(make() for _ in range(chance.randrange(4)))

    def number(bits=64):
        return chance.choice((0, (1 << bits) - 1, chance.getrandbits(bits)))

    def flag():
        return chance.random() < 0.5

    def text():
        return "".join(some(lambda: chance.choice('a\n"\\\0é😀')))

    def address():
        return chance.choice(("", "tcp://[::1]:1", f"tcp://host:{number(16)}"))

    def term():
        head = number(), chance.choice(get_args(Kind)), number(32), text(), address()
        return Term(*head, number(), number(), flag(), number(), flag())

    grant, splits = (
        Grant(term(), text()) if flag() else None,
        some(lambda: Split(text(), "replica", number())),
    )
    ancestry = Ancestry(some(term), some(address), number(), grant, flag(), flag(), splits)
    return Stored(
        ancestry, Place(number(), text()), number(32), address() if flag() else None, address(), flag()
    )


def test_a_corrupt_or_truncated_record_reads_as_missing():
    chance = random.Random(0)
    for _ in range(100):
        for record in (stored := random_record(chance), stored.ancestry):
            data = pack(record)
            assert unpack(type(record), data) == record
            for at in (0, len(data) - 1, *chance.sample(range(len(data)), 8)):
                flipped = data[:at] + bytes([data[at] ^ 1 << chance.randrange(8)]) + data[at + 1 :]
                for corrupt in (flipped, data[:at], data[:at].ljust(len(data), b"\0"), data + data[at:]):
                    assert unpack(type(record), corrupt) is None


@pytest.mark.parametrize(
    "term", [Term(-1, "start", 1), Term(1, "start", 1 << 32), Term(1, "start", 1, "n" * 41)]
)
def test_a_value_out_of_range_reads_as_missing_despite_its_checksum(term):
    assert unpack(Ancestry, pack(Ancestry((term,)))) is None


def test_a_corrupt_or_outdated_appendix_reads_as_missing_and_leaves_the_identity():
    chance = Network(0).random
    pages, size = ReplicationRegion.take("a", 1)._map, 4096
    bodies = Bodies(pages, 0, 8, size)
    pages.store(0, 0)
    for _ in range(100):
        bodies.write("identity", data := pack(random_record(chance).ancestry))
        assert bodies.appendix() == data
        counter = pages.load(0)
        # Two writes of an earlier release leave the appendix in place.
        pages.store(0, counter + 2)
        assert (bodies.read(), bodies.appendix()) == ("identity", b"")
        pages.store(0, counter)
        at = (
            8
            + counter % 2 * size
            + 8
            + len('"identity"')
            + chance.randrange(chance.choice((8, 8 + len(data))))
        )
        pages.write(at, bytes([pages[at : at + 1][0] ^ 1 << chance.randrange(8)]))
        assert (bodies.read(), bodies.appendix()) == ("identity", b"")


def test_the_longest_record_fits_into_the_region_and_the_file():
    """Its texts have the characters that are longest in JSON."""
    most, text = (1 << 64) - 1, "\0" * ADDRESS_CHARS_MAX
    address = next(filter(usable, ("tcp://".ljust(ADDRESS_CHARS_MAX - 2, one) + ":1" for one in '"\\h')))
    term = Term(most, "promotion", most >> 32, text[:40], address, most, most, True, most, True)
    splits = (Split(text, "replica", most),) * REPLICAS_MAX
    ancestry = Ancestry(
        (term,) * TERMS_MAX, (address,) * MEMBERS_MAX, most, Grant(term, text), True, True, splits
    )
    positions = dict.fromkeys(range(SHARDS_MAX), most)
    followed = dict.fromkeys((address, "indirect"), Followed(most, positions))
    fork, fence = Fork(most, most, positions, positions), "\n".join([address] * TERMS_MAX)
    identity = Identity(text, most, "replica", most, address, followed, False, fork, fence, *[address] * 3)
    Network(0)
    region = ReplicationRegion.take("a", 1)
    region.store_identity(identity, ancestry=pack(ancestry))
    assert (region.identity(), unpack(Ancestry, region.ancestry())) == (identity, ancestry)
    assert len(pack(Stored(ancestry, Place(most, text), most >> 32, address, address, True))) <= BODY_BYTES


def test_a_thousand_reboots_displace_no_promotion():
    place, former = Place(1, "b"), (Term(0, "start", 1, address="tcp://a:1"),)
    stored = Stored(Ancestry(former), place, has_relay=True)
    for number in range(1, 1_001):
        if number % 100 == 1:
            ancestry = rules.after_promotion(stored.ancestry, Term(1_000 + number, "promotion", 1), 0)
            stored = replace(stored, ancestry=ancestry)
        stored = rules.after_boot(stored, rules.Boot(Term(number, "unknown", 1), place, "", False))
    terms = stored.ancestry.terms
    assert len(terms) == TERMS_MAX and [term.kind for term in terms].count("promotion") == 10
    assert rules.announces(terms) and rules.meet(former, terms, "tcp://a:1", is_empty=False) == "yields"
