"""Callers that share a key but reject each other's results all get hits, and invalidation reaches all."""

import asyncio
import contextlib
import itertools
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import shmcache
from shmcache.testing import Clock
from tests.support.instance import wait_until

NUMBERS = itertools.count()
TAKEOVER_S = 600

PROGRAM = """
import sys, uuid, shmcache
cache = shmcache.Cache(sys.argv[1], prefix=sys.argv[2], when_down="raise", timeout=30)
RATE = {rate}
@cache.memoize(key="price:{{sku}}:{{unused}}", {options})
def price(sku, unused=0):
    return uuid.uuid4().hex, RATE, {code}
for line in sys.stdin:
    print(price("a"), flush=True)
"""
DIFFERENCES = {
    "tags": ({"options": "tags=['old']"}, {"options": "tags=['new']"}),
    "ttl and tag": ({"options": "ttl=1000"}, {"options": "ttl=9000, tags=['new']"}),
    "ttl function and tag": ({"options": "ttl=lambda _: 1000"}, {"options": "tags=['new']"}),
    "version": ({"options": "version=1"}, {"options": "version=2"}),
    "ignore": ({}, {"options": "ignore=['unused']"}),
    "code": ({}, {"code": 1}),
    "global": ({}, {"rate": 1}),
}


@contextlib.contextmanager
def process(url, prefix, fields):
    """Yields a function that makes one call in that process."""
    program = PROGRAM.format_map({"options": "", "code": 0, "rate": 0} | fields)
    command = [sys.executable, "-c", program, url, prefix]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as child:

        def call():
            print(file=child.stdin, flush=True)
            result = child.stdout.readline()
            assert result
            return result

        yield call


def settled(*calls):
    """The result of each, once all of them hit."""
    rounds = [[call() for call in calls] for _ in range(5)]
    assert rounds[2] == rounds[3] == rounds[4]
    return rounds[4]


@pytest.mark.slow
@pytest.mark.needs_server
@pytest.mark.parametrize("difference", DIFFERENCES)
def test_two_processes_that_reject_each_others_results_both_hit(instance, prefix, local, difference):
    old, new = DIFFERENCES[difference]
    with process(instance.url, prefix, old) as first, process(instance.tcp, prefix, new) as second:
        before = settled(first, second)
        assert before[0] != before[1]
        local.delete("price:a:0")
        assert not set(before) & set(settled(first, second))


def numbered(sku):
    return next(NUMBERS)


def versions(cache, count=3, function=numbered, **options):
    return [cache.memoize(function, version=n, tags=["all", f"v{n}"], **options) for n in range(count)]


def results_of(functions):
    return settled(*(lambda function=function: function("a") for function in functions))


INVALIDATIONS = {
    "delete": lambda cache, function: function.delete("a"),
    "refresh": lambda cache, function: function.refresh("a"),
    "cache_clear": lambda cache, function: function.cache_clear(),
    "key": lambda cache, function: cache.delete(function.key("a")),
    "set": lambda cache, function: cache.set(function.key("a"), -1),
    "tag": lambda cache, function: cache.delete_tag("all"),
    "matching": lambda cache, function: cache.delete_matching("*('a',)"),
}


@pytest.mark.slow_after_first
@pytest.mark.parametrize("invalidation", INVALIDATIONS)
@pytest.mark.parametrize("url", ["url", "tcp"])
def test_invalidation_reaches_every_variant(instance, prefix, url, invalidation):
    with shmcache.Cache(getattr(instance, url), prefix=prefix, when_down="raise", timeout=30) as cache:
        functions = versions(cache)
        for function in functions:
            before = results_of(functions)
            INVALIDATIONS[invalidation](cache, function)
            assert not set(before) & {one("a") for one in functions}
            function.delete("a")


def test_a_variant_has_its_own_tags_and_counts_as_one_hit(local):
    functions = versions(local)
    for n, function in enumerate(functions):
        result, before = results_of(functions)[n], local.stats()
        assert function("a") == result
        assert local.stats() == before | {"hits": before["hits"] + 1}
        local.delete_tag(f"v{n}")
        assert function("a") != result


def test_coroutine_functions_have_variants(local):
    async def load(sku):
        return next(NUMBERS)

    settled(*(lambda one=one: asyncio.run(one("a")) for one in versions(local, function=load)))


def test_a_deletion_during_the_load_of_a_variant_voids_it(local):
    def load(sku, during=None):
        return next(NUMBERS), during and during()

    old, new = versions(local, 2, load, ignore=["during"])
    results_of([old, new])
    old.delete("a")
    result = old("a")
    voided = new("a", lambda: (old.delete("a"), old("a")))
    assert old("a") != result and new("a") != voided


def test_callers_that_replace_a_result_together_load_once(instance, prefix):
    def load(sku, gate=None):
        return next(NUMBERS), gate and gate.wait(30)

    gate = threading.Event()
    with (
        shmcache.Cache(instance.url, prefix=prefix, timeout=30) as first,
        shmcache.Cache(instance.url, prefix=prefix, timeout=30) as second,
        ThreadPoolExecutor() as pool,
    ):
        first.memoize(load, version=1, ignore=["gate"])("a")
        new = [cache.memoize(load, version=2, ignore=["gate"]) for cache in (first, second)]
        calls = [pool.submit(function, "a", gate) for function in new]
        wait_until(lambda: sum(one.stats()["waits"] + one.stats()["loads"] for one in (first, second)) == 3)
        gate.set()
    assert calls[0].result() == calls[1].result()


@pytest.mark.parametrize("options", [{}, {"ttl": 9000, "stale": 9000}], ids=["no ttl", "stale"])
def test_the_remaining_version_gets_the_key_and_variants_expire(options):
    cache = shmcache.Cache("memory://")
    cache.clear()
    functions = versions(cache, **options)
    results = results_of(functions)
    remaining = functions[results.index(cache.get(functions[0].key("a"))) - 1]
    Clock(cache).advance(2 * TAKEOVER_S + 1)
    assert remaining("a") == cache.get(remaining.key("a"))
    assert cache.count() == 1


def test_a_stale_result_is_not_replaced_by_a_rival():
    cache = shmcache.Cache("memory://")
    cache.clear()
    functions = versions(cache, 2, ttl=100, stale=9000, background=True)
    results = results_of(functions)
    owner = results.index(cache.get(functions[0].key("a")))
    Clock(cache).advance(101)
    assert functions[1 - owner]("a") == results[1 - owner]
    assert functions[owner]("a") == results[owner]


def test_a_variant_keeps_a_short_ttl():
    cache = shmcache.Cache("memory://")
    short, tagged = cache.memoize(numbered, ttl=100), cache.memoize(numbered, tags=["all"])
    result, _ = results_of([short, tagged])
    Clock(cache).advance(101)
    assert short("a") != result


MODELS = """
import django, django.conf, shmcache
database = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
django.conf.settings.configure(DATABASES={"default": database})
django.setup()
from django.db import connection, models

class Category(models.Model):
    size = models.IntegerField()
    class Meta:
        app_label = "shop"

class Product(models.Model):
    category = models.ForeignKey(Category, models.CASCADE)
    class Meta:
        app_label = "shop"

with connection.schema_editor() as editor:
    editor.create_model(Category), editor.create_model(Product)
Product.objects.create(category=Category.objects.create(size=100))

@shmcache.Cache("memory://").memoize
def halved(product):
    {0} //= 2
    return {0}

product = Product.objects.annotate(total=models.Value(100)).get()
print(halved(product), halved(product))
"""


@pytest.mark.slow
@pytest.mark.parametrize("changed", ["product.total", "product.category.size"])
def test_a_model_that_the_call_has_changed_is_another_argument(changed):
    program = MODELS.replace("{0}", changed)
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "50 25\n"
