"""A refresh of a stale value sees its caller's tenant, shares no session and leaks no connection."""

import asyncio
import subprocess
import sys
import threading
from functools import partial

import flask
import pytest
import sqlalchemy
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy.ext.asyncio import async_scoped_session, async_sessionmaker, create_async_engine

import shmcache
from shmcache.cache.loading.exits import wait_for_refreshes
from shmcache.errors import DataError

STALE = {"ttl": 10, "stale": 10_000}
ONE = sqlalchemy.text("select 1")
TENANT = threading.local()


@pytest.fixture
def cache(prefix):
    with shmcache.Cache("memory://", prefix=prefix, timeout=20) as found:
        yield found


def age(cache):
    """Finish the refreshes, and make all values stale."""
    wait_for_refreshes(cache._state)
    later_ms = cache._state.now_ms() + 20_000
    cache._state.now_ms = lambda: later_ms


@pytest.fixture(params=["memoize", "one", "many"])
def cached(request, cache):
    """Turns a load into a function that caches it. Its clock is in the past, so only `age` counts."""
    past_ms = cache._state.now_ms() - 3_600_000
    cache._state.now_ms = lambda: past_ms

    def wrap(load, **how):
        if request.param == "memoize":
            return cache.memoize(load, key="k1", **STALE, **how)
        if request.param == "one":
            return lambda: cache.get_or_compute("k1", load, **STALE, **how)
        return lambda: cache.get_or_compute_many([1], lambda _: [load()], key="k{}", **STALE, **how)[1]

    return wrap


def refreshed(cache, call):
    """The value that a refresh stores."""
    call()
    age(cache)
    call()
    wait_for_refreshes(cache._state)
    return call()


def place():
    return "background" if threading.current_thread().name == "shmcache refresh" else "inline"


def tenant():
    return getattr(TENANT, "name", "default")


@pytest.mark.parametrize(
    ("background", "expected"), [(False, "inline"), (None, "inline"), (True, "background")]
)
def test_the_option_says_where_a_refresh_runs(cache, cached, background, expected):
    assert refreshed(cache, cached(place, background=background)) == expected
    assert cache.stats()["loads"] == 2
    with pytest.raises(DataError, match="background"):
        cache.memoize(place, background="no")


def test_others_get_the_stale_value_during_an_inline_refresh_and_after_its_failure(cache, cached):
    seen = []

    def other():
        thread = threading.Thread(target=lambda: seen.append(call()))
        thread.start()
        thread.join()
        return "new"

    steps = iter([lambda: "old", other, lambda: 1 / 0])
    call = cached(lambda: next(steps)(), background=False)
    for _ in range(3):
        seen.append(call())
        age(cache)
    assert seen == ["old", "old", "new", "new"]


@pytest.mark.parametrize(("background", "expected"), [(None, "acme"), (True, "default")])
def test_a_load_that_reaches_a_thread_local_keeps_its_tenant(cache, cached, background, expected):
    TENANT.name = "acme"
    assert refreshed(cache, cached(lambda: tenant(), background=background)) == expected


def test_a_session_of_each_task_leaks_no_connection(tmp_path, prefix):
    engine = create_async_engine(f"sqlite+aiosqlite:///{tmp_path}/db")
    session = async_scoped_session(async_sessionmaker(engine), asyncio.current_task)

    async def main():
        async with shmcache.aio.Cache("memory://", prefix=prefix) as cache:
            for _ in range(2):
                await cache.get_or_compute("k", lambda: session.scalar(ONE), ttl=0.001, stale=600)
                await session.remove()
                await asyncio.sleep(0.01)
        found = cache.stats()["loads"], engine.pool.checkedout()
        await engine.dispose()
        return found

    assert asyncio.run(main()) == (2, 0)


def test_flask_sqlalchemy_leaks_no_connection_and_shares_no_session(cache, cached, tmp_path):
    app = flask.Flask(__name__)
    app.config["SQLALCHEMY_DATABASE_URI"] = f"sqlite:///{tmp_path}/db"
    db = SQLAlchemy(app)

    @partial(cached, background=True)
    def load():
        session = flask.current_app.extensions["sqlalchemy"].session
        session.execute(ONE)
        return [place(), session.info.get("owner"), flask.g.tenant, flask.request.args["page"]]

    @app.get("/")
    def index():
        flask.g.tenant, db.session.info["owner"] = "acme", "request"
        return load()

    for _ in range(3):
        found = refreshed(cache, lambda: app.test_client().get("/?page=2").json)
        assert found == ["background", None, "acme", "2"]
    with app.app_context():
        assert db.engine.pool.checkedout() == 0
        db.engine.dispose()


DJANGO = """
import asyncio, sys, time, django, shmcache
from asgiref.sync import ThreadSensitiveContext, sync_to_async
from django.conf import settings
from django.core.cache import caches
from django.db import connections
from django.utils import timezone, translation

settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": sys.argv[1]}})
django.setup()
translation.activate("de")
timezone.activate("Asia/Tokyo")
seen = []

def load():
    connections["default"].cursor().execute("select 1")
    locale = translation.get_language(), timezone.get_current_timezone_name()
    seen.append((locale, connections["default"], caches["default"]))

def check():
    (_, first, backend), (locale, second, other) = seen
    assert locale == ("de", "Asia/Tokyo"), locale
    assert first.connection is not None
    assert second.connection is None and other is not backend
    seen.clear()

with shmcache.Cache("memory://") as cache:
    for _ in range(2):
        cache.get_or_compute("wsgi", load, ttl=0.001, stale=600, background=True)
        time.sleep(0.01)
check()

async def request(key):
    async with ThreadSensitiveContext(), shmcache.aio.Cache("memory://") as cache:
        for _ in range(2):
            await cache.get_or_compute(key, lambda: sync_to_async(load)(), 0.001, stale=600, background=True)
            await asyncio.sleep(0.01)

asyncio.run(request("asgi"))
check()
"""


@pytest.mark.slow
def test_django_keeps_language_and_time_zone_and_closes_connections(tmp_path):
    done = subprocess.run([sys.executable, "-c", DJANGO, tmp_path / "db"], capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    assert "refresh failed" not in done.stderr
