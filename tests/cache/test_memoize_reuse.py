"""A stored result is reused only if it meets the decorator's options, and each miss has a logged reason."""

import functools
import itertools
import logging

import pytest

import shmcache
from shmcache.testing import Clock, disabled

NUMBERS = itertools.count()


def numbered(sku):
    return next(NUMBERS)


@functools.wraps(numbered)
def wrapped(sku):
    return numbered(sku)


def nothing(sku):
    return None


@pytest.fixture(params=["shm", "tcp"])
def cache(request, instance, prefix):
    url = instance.url if request.param == "shm" else instance.tcp
    with shmcache.Cache(url, prefix=prefix, when_down="raise", timeout=30) as found:
        yield found


STRICTER = {
    "ttl": ({}, {"ttl": 1000}),
    "shorter ttl": ({"ttl": 9000}, {"ttl": 1000}),
    "ttl with a version": ({"version": 1}, {"version": 1, "ttl": 1000}),
    "shorter ttl with stale": ({"ttl": 9000, "stale": 9000}, {"ttl": 1000, "stale": 90_000}),
    "ttl function": ({}, {"ttl": lambda _: 1000}),
    "edited ttl function": ({"ttl": lambda _: 9000}, {"ttl": lambda _: 1000}),
    "none_ttl": ({}, {"none_ttl": 1000}),
    "tag": ({}, {"tags": ["sku:{sku}"]}),
    "second tag": ({"tags": ["all"]}, {"tags": ["all", "sku:{sku}"]}),
}


@pytest.mark.parametrize("change", STRICTER)
def test_stricter_options_miss_once_and_the_former_ones_reuse_their_result(cache, change, caplog):
    old, new = (cache.memoize(nothing, **options) for options in STRICTER[change])
    for function in (old, new, new, old, new):
        function("a")
    assert (old.cache_info()[:2], new.cache_info()[:2]) == ((1, 1), (2, 1))
    assert "computed by other code" not in caplog.text


@pytest.mark.slow_after_first
@pytest.mark.parametrize("function", [numbered, wrapped], ids=["plain", "wrapped"])
@pytest.mark.parametrize("sku", ["a", {"b": 1, "a": 2}, {"b": "x" * 300, "a": 2}], ids=["a", "dict", "long"])
@pytest.mark.parametrize(
    "key", [{}, {"key": "k:{sku}"}, {"key": lambda sku: sku}, {"hash_key": True}, {"ignore": ["sku"]}]
)
def test_an_added_ttl_and_tag_apply_with_each_kind_of_key(local, function, sku, key):
    old, new = local.memoize(function, **key), local.memoize(function, ttl=1000, tags=["all"], **key)
    assert old(sku=sku) != (result := new(sku=sku)) == old(sku=sku)
    assert local.ttl(new.key(sku=sku)) <= 1000
    local.delete_tag("all")
    assert new(sku=sku) != result


def test_a_result_with_other_options_is_examined_once_for_each_write(local):
    examined = []

    def ttl(result):
        examined.append(result)
        return 9000

    old, new = local.memoize(numbered), local.memoize(numbered, ttl=ttl)
    for invalidate in (old.refresh, old.delete, lambda _: old.cache_clear()):
        result = old.refresh("a")
        local.touch(old.key("a"), 1000)
        assert [new("a") for _ in range(3)] == [result] * 3 and examined.count(result) == 1
        invalidate("a")
        misses, hits = new.cache_info().misses, local.stats()["hits"]
        assert new("a") != result
        assert (new.cache_info().misses, local.stats()["hits"]) == (misses + 1, hits)


def test_a_ttl_that_is_added_to_the_cache_applies(local, instance, prefix):
    with shmcache.Cache(instance.url, prefix=prefix, ttl=1000, timeout=30) as expiring:
        assert local.memoize(numbered)("a") != expiring.memoize(numbered)("a")


class Report:
    @functools.cached_property
    def rows(self):
        return [1]


def test_delete_finds_the_result_for_an_argument_that_the_call_has_filled(local):
    count = local.memoize(lambda report: (report.rows, next(NUMBERS)))
    result = count(report := Report())
    assert count(Report()) == result
    assert count.delete(report)
    assert count(Report()) != result


def test_each_miss_logs_its_reason(caplog):
    cache = shmcache.Cache("memory://")
    caplog.set_level(logging.DEBUG, "shmcache")

    def reason(function=numbered, **options):
        caplog.clear()
        cache.memoize(function, key="k:{sku}", **options)("a")
        records = [one for one in caplog.records if "miss of 'k:a'" in one.message]
        assert all(one.levelno == logging.DEBUG for one in records)
        return "".join(one.message for one in records)

    assert "no value" in reason()
    assert reason() == ""
    assert "outlive the TTL" in reason(ttl=1000)
    assert "lacks a tag" in reason(tags=["all"])
    cache.delete_tag("all")
    assert "tags was deleted" in reason(tags=["all"])
    assert "another fingerprint" in reason(nothing, ttl=1000, stale=9000)
    assert "nothing: code " in caplog.text
    Clock(cache).advance(2000)
    assert "is stale" in reason(nothing, ttl=1000)
    with disabled():
        assert "disabled" in reason()
