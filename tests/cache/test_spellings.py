"""Two spellings of one key mean one value in `get_or_compute_many`."""

from datetime import date
from uuid import UUID

import pytest

import shmcache
from shmcache.errors import DataError


@pytest.fixture
def cache(prefix):
    with shmcache.Cache("memory://", prefix=prefix) as found:
        yield found


@pytest.mark.parametrize(
    ("asked", "returned", "pattern"),
    [
        ("7", 7, "{}"),
        (7, "7", "user:{:05d}"),
        (b"7", 7, "user:{}"),
        (str(UUID(int=7)), UUID(int=7), "user:{}"),
        ("2026-01-07", date(2026, 1, 7), "day:{}"),
        (("7", "de"), (7, "de"), "page:{}"),
    ],
)
def test_the_loader_may_return_another_spelling(cache, asked, returned, pattern):
    found = cache.get_or_compute_many([asked, 8], lambda _: {returned: "Ann", 9: "Bob"}, key=pattern)
    assert found == {asked: "Ann", 8: None}
    assert cache.get(pattern.format(asked)) == "Ann"


def test_two_spellings_in_one_call_are_loaded_once(cache):
    found = cache.get_or_compute_many([7, 8, "7"], lambda _: ["Ann", "Bob"], key="user:{}")
    assert found == {7: "Ann", 8: "Bob", "7": "Ann"}
    with pytest.raises(DataError, match="the same key"):
        cache.get_or_compute_many(["ab", "ac"], list, key="user:{0[0]}")
