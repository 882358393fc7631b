"""Uses the clients, `Cache` and the framework backends with the URL in its argument (test_macos.py)."""

import asyncio
import os
import sys

import dogpile.cache
import flask
import flask_caching
from django.conf import settings
from django.core.cache import caches

import shmcache
import shmcache.aio

URL = sys.argv[1]

with shmcache.connect(URL, timeout=60) as client:
    client.set("large", b"x" * 3_000_000)
    assert len(client.get("large")) == 3_000_000
    assert client.pipeline(True).set("count", 1).incr("count").execute()[1] == 2
    assert client.blpop(["empty"], 0.01) is None
    assert client.eval("return redis.call('GET', KEYS[1])", 1, "count") == b"2"
    if URL.startswith("tcp://"):
        if not (child := os.fork()):
            os._exit(client.incr("count"))
        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 3
        assert client.get("count") == b"3"
        with client.pubsub() as subscriber:
            subscriber.subscribe("news")
            client.publish("news", "hello")
            while (message := subscriber.get_message(timeout=60))["type"] != "message":
                pass
            assert message["data"] == b"hello"

with shmcache.Cache(URL, timeout=60, when_down="raise", near=100) as cache:
    calls = []

    @cache.memoize(ttl=60)
    def square(number):
        calls.append(number)
        return number**2

    assert [square(3) for _ in range(4)] == [9] * 4
    assert calls == [3]
    with cache.lock("lock"):
        cache.set("value", {"name": "Ann"})

    async def read():
        async with shmcache.aio.Cache(URL, timeout=60, when_down="raise") as other:
            return await other.get("value")

    assert asyncio.run(read()) == {"name": "Ann"}

settings.configure(
    SECRET_KEY="k" * 50, CACHES={"default": {"BACKEND": "shmcache.django.Cache", "LOCATION": URL}}
)
flask_config = {"CACHE_TYPE": "shmcache.flask.Cache", "CACHE_SHMCACHE_URL": URL}
app = flask.Flask("app")
app.secret_key = "k" * 50
region = dogpile.cache.make_region().configure("shmcache", arguments={"url": URL, "pickle": b"k" * 32})
for number, backend in enumerate((caches["default"], flask_caching.Cache(app, config=flask_config), region)):
    backend.set("framework", number)
    assert backend.get("framework") == number
