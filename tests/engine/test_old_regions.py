"""Regions that older releases left in /dev/shm open whole, and take all that new ones take."""

from pathlib import Path

import pytest

from tests.engine.regions import settle
from tests.support.region_fixture import FAR_MS, LARGE, SMALL_KEYS, load

FIXTURES = Path(__file__).parent.parent / "fixtures/regions"


@pytest.mark.parametrize("layout", [1, 2])
def test_a_region_of_each_layout_opens_and_works_on(layout: int):
    """What a killed owner left (layout 1: of fa4f0f5): the value that only its log names is there, large ones get names and deadlines."""
    regions = load(FIXTURES / f"layout-{layout}.zlib")
    owner = regions.attach()
    owner.use_short_headers()
    assert owner.recovery["redone_records"] == 1
    owner.verify()
    assert owner.command("GET", "redone") == LARGE[:200_000]
    assert [owner.command("GET", f"key:{number}") for number in range(SMALL_KEYS)] == [
        f"value {number}".encode() for number in range(SMALL_KEYS)
    ]
    assert owner.command("PEXPIRETIME", "timed") == FAR_MS
    assert owner.command("HGET", "hash", "field") == b"value"
    assert [owner.command(*words) for words in (("SCARD", "set"), ("LLEN", "list"), ("ZCARD", "zset"))] == [200] * 3
    assert owner.command("MEMORY", "USAGE", "key:0") == {1: 40, 2: 32}[layout]
    # The stamps of small strings lie shortly before that of the last write.
    assert 0 < owner.command("GETSTAMP", "redone")[1] - owner.command("GETSTAMP", "key:0")[1] < 60_000 << 16
    for number in range(0, SMALL_KEYS, 2):
        owner.command("APPEND", f"key:{number}", "!")
    assert regions.reader().mget([f"key:{number}" for number in range(SMALL_KEYS)]) == [
        f"value {number}{'' if number % 2 else '!'}".encode() for number in range(SMALL_KEYS)
    ]
    # Nothing lies in front of these values; there is room for one more copy, not for two.
    for step in range(2):
        assert owner.command("PEXPIREAT", "plain", FAR_MS + step) == 1
        assert owner.command("PERSIST", "large and timed") == 1 - step
        owner.verify()
    owner.command("RENAME", "renamed", "a name that is longer than the old one")
    assert owner.command("GET", "a name that is longer than the old one") == LARGE
    assert owner.command("GET", "plain") == LARGE
    assert owner.command("GET", "large and timed") == LARGE[:300_000]
    assert owner.command("PTTL", "large and timed") == -1
    settle(owner)
    owner.verify()
    assert owner.stats()["evicted"] == 0
    owner.close()
    regions.attach().verify()
    regions.close()
