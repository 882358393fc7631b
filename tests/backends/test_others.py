"""Flask-Caching, cachelib and dogpile.cache beyond their own suites, and the examples of docs/guides/backends.md."""

import os
import re
import subprocess
import sys
import tomllib
from concurrent.futures import ThreadPoolExecutor
from fractions import Fraction
from pathlib import Path

import flask
import flask_caching
import pytest
from cachelib.serializers import JSONSerializer
from dogpile.cache import make_region, register_backend

from shmcache.cachelib import ShmCache
from shmcache.errors import DataError, InstanceNotFound

ROOT = Path(__file__).resolve().parents[2]
HALF = Fraction(1, 2)
register_backend("ours", "shmcache.dogpile", "Backend")


def region_at(url, **arguments):
    return make_region().configure("ours", arguments={"url": url, **arguments})


def flask_backend(root_path="/srv/app", **config):
    app = flask.Flask("app", root_path=root_path)
    cache = flask_caching.Cache(app, config={"CACHE_TYPE": "shmcache.flask.Cache", **config})
    app.config.update(config)
    return cache.cache


@pytest.mark.parametrize("make", [ShmCache, region_at])
@pytest.mark.needs_server
def test_only_objects_need_a_key(make, url):
    plain, sealed = make(url), make(url, pickle=["secret"])
    plain.set("key", {"a": (1, 2)})
    assert sealed.get("key") == {"a": (1, 2)}
    with pytest.raises(DataError, match=r"Fraction.*pickle="):
        plain.set("key", HALF)
    sealed.set("key", HALF)
    assert sealed.get("key") == HALF
    assert not plain.get("key")


def test_flask_seals_with_a_secret_key_that_is_set_late(url):
    assert flask_backend(CACHE_SHMCACHE_URL=url, SECRET_KEY="old").set("key", HALF)
    assert flask_backend(CACHE_SHMCACHE_URL=url, SECRET_KEY="new", SECRET_KEY_FALLBACKS=["old"]).get("key") == HALF
    assert not flask_backend(CACHE_SHMCACHE_URL=url, SECRET_KEY="new").has("key")


def test_applications_without_settings_are_kept_apart_by_their_paths(monkeypatch, instance):
    """These backends get no call, so they open no instance."""

    def prefixes(**config):
        return len({flask_backend(root, **config)._cache._state.prefix for root in ("/srv/a", "/srv/a", "/srv/b")})

    monkeypatch.delenv("SHMCACHE_URL", raising=False)
    assert [prefixes(), prefixes(CACHE_KEY_PREFIX="shop"), prefixes(CACHE_SHMCACHE_URL=instance.url)] == [2, 1, 1]


def test_clear_leaves_other_keys(url, client):
    client.set("foreign", 1)
    backends = [ShmCache(url), ShmCache(url, key_prefix="a"), flask_backend(CACHE_SHMCACHE_URL=url)]
    assert all(cache.add("key", 1) for cache in backends)
    assert all(cache.has("key") and cache.clear() for cache in backends)
    assert client.keys("*") == [b"foreign"]


def test_a_serializer_keeps_counters_and_may_refuse_a_value(instance):
    cache = ShmCache(instance.url)
    cache.serializer = JSONSerializer()
    assert cache.set_many({"count": 1, "pair": (1, 2), "refused": HALF}) == ["count", "pair"]
    assert not cache.add("refused", HALF)
    assert [cache.inc("count"), cache.get("pair")] == [2, [1, 2]]


def test_without_a_server(instance):
    url = f"{instance.url}-gone"
    assert ShmCache(url, timeout=0.1).get("key") is None
    assert region_at(url, timeout=0.1).backend.get_mutex("key").acquire()
    with pytest.raises(InstanceNotFound):
        ShmCache(url, timeout=0.1).set("key", 1)
    with pytest.raises(InstanceNotFound):
        region_at(url, timeout=0.1, when_down="raise").backend.get_mutex("key").acquire()


@pytest.mark.slow_after_first
@pytest.mark.needs_server
def test_the_mutex_of_a_killed_process_is_free(url):
    program = f"from shmcache.dogpile import Backend; m = Backend(dict(url={url!r})).get_mutex('key'); input(m.acquire())"
    region = region_at(url)
    with subprocess.Popen([sys.executable, "-c", program], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdout.read(4) == b"True"
        assert region.key_is_locked("key")
        holder.kill()
    assert region.get_or_create("key", lambda: "mine") == "mine"


def test_another_thread_may_release_the_mutex(url):
    """As an `async_creation_runner` does."""
    mutex = region_at(url).backend.get_mutex("key")
    with ThreadPoolExecutor() as pool:
        assert pool.submit(mutex.acquire).result()
    assert not mutex.acquire(False)
    mutex.release()
    assert not mutex.locked()


@pytest.mark.slow
def test_the_examples_run(instance, client, tmp_path):
    """With the entry points of pyproject.toml, which may be newer than the installed ones."""
    points = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["entry-points"]["dogpile.cache"]
    (info := tmp_path / "shmcache-0.dist-info").mkdir()
    (info / "METADATA").write_text("Name: shmcache\nVersion: 0\n")
    (info / "entry_points.txt").write_text(f"[dogpile.cache]\nshmcache = {points['shmcache']}\n")
    settings, *examples = re.findall(r"```python\n(.*?)```", (ROOT / "docs/guides/backends.md").read_text(), re.DOTALL)
    uses = "app.test_client().get('/'); assert square(3) == 9; from django.core.cache import cache; cache.set('key', 1)"
    (tmp_path / "settings.py").write_text(settings.replace("shm://main", instance.url))
    (tmp_path / "main.py").write_text("\n".join([*examples, uses]))
    environment = {"SHMCACHE_URL": instance.url, "DJANGO_SETTINGS_MODULE": "settings", "XDG_CACHE_HOME": str(tmp_path)}
    subprocess.run([sys.executable, tmp_path / "main.py"], env=os.environ | environment, check=True)
    assert sorted(key.split(b":")[0] for key in client.keys("*")) == [b"cachelib", b"django", b"dogpile", b"flask"]
