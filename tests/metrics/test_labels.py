"""The labels of `/metrics` name code and a cache's prefix, never a key."""

import contextlib
import functools
import mmap
import struct
from dataclasses import dataclass
from unittest import mock

import pytest

import shmcache
from shmcache.observation.functions import read_functions
from shmcache.protocol.shm.names import caches_name
from shmcache.protocol.shm.regions import opened
from tests.metrics.test_endpoint import scrape
from tests.support.instance import running_instance

USER = "ann@example.com"
KEYS = (USER, f"profile:{USER}", f"a.b({USER})", f"{USER}(1)", f"{USER}(*)")
ROWS = range(16 << 10, (16 << 10) + 320 * 256, 256)
"""The offsets of both tables of 0.3.0 in the caches region."""
USED_MS_AT = 240


@dataclass
class Profile:
    user: str

    def __call__(self):
        return self.user

    def load(self):
        return self.user


def profile(user=USER):
    return user


def profiles(users):
    return users


@pytest.fixture
def instance():
    with running_instance(metrics="127.0.0.1:0") as found:
        yield found


@contextlib.contextmanager
def region_of(instance):
    with opened(caches_name(instance.name), writable=True) as fd, mmap.mmap(fd, 0) as region:
        yield region


def functions(instance, metric="loads"):
    """A metric by function, from a scrape in which no label names the user."""
    found = scrape(instance)
    assert not [labels for series in found.values() for labels in series if "example" in str(labels)]
    series = found.get(f"shmcache_function_{metric}_total", {})
    return {dict(labels)["function"].replace(f"{__name__}.", ""): value for labels, value in series.items()}


@pytest.mark.parametrize("way", ["url", "tcp"])
def test_rows_are_named_after_code(instance, way):
    def renamed():
        return USER

    renamed.__name__ = renamed.__qualname__ = renamed.__module__ = USER
    loaders = [profile, functools.partial(profile, USER), functools.cache(profile), Profile(USER)]
    loaders += [Profile(USER).load, lambda: USER, renamed, USER.upper, mock.Mock(name=USER, return_value=1)]
    with shmcache.Cache(getattr(instance, way), prefix="shop:") as cache:
        for load in loaders:
            for key in KEYS:
                cache.delete(key)
                assert cache.get_or_compute(key, load) == cache.get_or_compute(key, load)
        for key in (None, "{user}(1)", lambda user: f"a.b({user}, 2)"):
            cache.clear()
            memoized = cache.memoize(profile, key=key)
            assert memoized(USER) == memoized(USER)
        cache.clear()
        assert cache.get_or_compute_many(KEYS, profiles) == cache.get_or_compute_many(KEYS, profiles)
    here = "shop:test_rows_are_named_after_code.<locals>"
    expected = {"shop:profile(*)": 18, "shop:profiles(*)": 5, "shop:Profile(*)": 5, "shop:Profile.load(*)": 5}
    expected |= {f"{here}.<lambda>(*)": 5, f"{here}.renamed(*)": 5}
    expected |= {"shop:builtins.str.upper(*)": 5, "shop:unittest.mock.Mock(*)": 5}
    assert functions(instance) == functions(instance, "hits") == expected


def test_rows_of_earlier_clients_are_ignored_and_make_room(instance):
    """Clients of 0.3.0 name rows after keys, in shared memory and by CACHECOUNT."""
    with region_of(instance) as region:
        for at in ROWS:
            name = f"{at}{USER}(*)".encode().rjust(200 if at % 512 else 0)
            struct.pack_into("7Q200s", region, at, at, 1, 1, 1, 1, 0, len(name), name)
    with shmcache.Cache(instance.url) as cache:
        for key in KEYS:
            cache.client.execute_command("CACHECOUNT", key, 1, 1, 1, 1, 1, 0)
        cache.get_or_compute(USER, profile)
    assert functions(instance) == {"profile(*)": 1}


def test_only_idle_rows_make_room(instance):
    def loads():
        return {row["name"]: row["loads"] for row in read_functions(instance.name)}

    with shmcache.Cache(instance.url) as cache:

        def count(name, hits, loads):
            cache.client.execute_command("CACHECOUNT", "key", hits, 0, 0, loads, 0, 0, name)

        for number in range(1000):
            count(f"app.f{number}(*)", 0, 1)
        cache.get_or_compute(1, profile)
        full = loads()
        assert full.pop("(others)") == 1001 - 256 and len(full) == 256
        with region_of(instance) as region:
            for at in ROWS[:256]:
                (used_ms,) = struct.unpack_from("Q", region, at + USED_MS_AT)
                struct.pack_into("Q", region, at + USED_MS_AT, used_ms - 3_601_000)
        busy = sorted(full)[::2]
        for name in busy:
            count(name, 1, 0)
        cache.get_or_compute(2, profile)
        assert loads()[f"{__name__}.profile(*)"] == 1
        for number in range(1000):
            count(f"app.g{number}(*)", 0, 1)
    assert loads().keys() & full.keys() == set(busy)
