"""Unchanged Sentinel clients under load: `python -m tests.cluster.sentinel_clients PASSWORD PORT...`.

Each line of input is answered with a line of JSON: the completed rounds and the errors of each client. The
settings here are those that the documentation recommends.
"""

import asyncio
import contextlib
import itertools
import json
import os
import sys
import threading
import time

import redis.asyncio
import redis.asyncio.retry
import redis.retry
from redis.backoff import ConstantBackoff

PASSWORD = sys.argv[1]
NODES = [("127.0.0.1", int(port)) for port in sys.argv[2:]]
SET = "s0"
TIMEOUT_S = 4
SENTINEL_TIMEOUT_S = 1
RESULT_POLLS = 30
PAUSE_S = 0.05


def options(retry=redis.retry.Retry):
    return {"password": PASSWORD, "socket_timeout": TIMEOUT_S, "retry": retry(ConstantBackoff(0.1), 1)}


def sentinel_options(retry=redis.retry.Retry):
    """Without retries, a dead node costs one timeout before the next is asked."""
    return {"password": PASSWORD, "socket_timeout": SENTINEL_TIMEOUT_S, "retry": retry(ConstantBackoff(0), 0)}


def sync_master():
    client = redis.Sentinel(NODES, sentinel_kwargs=sentinel_options(), **options()).master_for(SET)

    def step(number):
        assert client.pipeline().set("a", number).set("b", number).get("a").execute()[2] == b"%d" % number
        assert client.eval("return redis.call('set', KEYS[1], ARGV[1])", 1, "script", number)

    return step


def sync_reader():
    """It only reads, and must still end up at the primary."""
    client = redis.Sentinel(NODES, sentinel_kwargs=sentinel_options(), **options()).master_for(SET)

    def step(_):
        client.get("a")
        return client.role()[0].decode()

    return step


def sync_replica():
    client = redis.Sentinel(NODES, sentinel_kwargs=sentinel_options(), **options()).slave_for(SET, protocol=3)
    return lambda _: client.exists("a")


def asyncio_master():
    retry, runner = redis.asyncio.retry.Retry, asyncio.Runner()
    sentinel = redis.asyncio.Sentinel(NODES, sentinel_kwargs=sentinel_options(retry), **options(retry))
    master, replica = sentinel.master_for(SET, protocol=3), sentinel.slave_for(SET)

    async def step(number):
        assert await master.set("asyncio", number)
        await replica.get("asyncio")

    return lambda number: runner.run(step(number))


def django_redis():
    from django.conf import settings
    from django.core.cache import caches

    backend_options = {
        "CLIENT_CLASS": "django_redis.client.SentinelClient",
        "CONNECTION_FACTORY": "django_redis.pool.SentinelConnectionFactory",
        "SENTINELS": NODES,
        "SENTINEL_KWARGS": sentinel_options(),
        "PASSWORD": PASSWORD,
        "SOCKET_TIMEOUT": TIMEOUT_S,
        "CONNECTION_POOL_KWARGS": {"retry": options()["retry"]},
    }
    backend = {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": f"redis://{SET}/1"}
    settings.configure(CACHES={"default": backend | {"OPTIONS": backend_options}})

    def step(number):
        assert caches["default"].set("django", number)
        caches["default"].get("django")

    return step


def celery():
    from celery import Celery, exceptions
    from celery.contrib.testing.worker import start_worker

    url = ";".join(f"sentinel://:{PASSWORD}@{host}:{port}/2" for host, port in NODES)
    transport = {"master_name": SET, "sentinel_kwargs": sentinel_options()}
    app = Celery("tests", broker=url, backend=url)
    app.conf.update(
        broker_transport_options=transport | {"socket_timeout": TIMEOUT_S, "health_check_interval": 2},
        result_backend_transport_options=transport,
        redis_socket_timeout=TIMEOUT_S,
        result_backend_always_retry=True,
    )

    @app.task(name="double")
    def double(number):
        return 2 * number

    worker = start_worker(app, perform_ping_check=False, pool="solo", loglevel="error")
    worker.__enter__()

    def step(number, _running=worker):
        result = double.delay(number)
        for _ in range(RESULT_POLLS):
            # `get` reads the key, then waits on a subscription. Celery never leaves a silent host with that.
            with contextlib.suppress(exceptions.TimeoutError):
                assert result.get(timeout=1) == 2 * number
                return
        raise TimeoutError("no result")

    return step


def run(step, found):
    for number in itertools.count():
        began = time.monotonic()
        try:
            found["last"] = step(number)
            found["rounds"] += 1
        except Exception as error:
            found["errors"] = [*found["errors"][:4], f"{type(error).__name__}: {error}"]
        found["longest_s"] = max(found["longest_s"], round(time.monotonic() - began, 2))
        time.sleep(PAUSE_S)


def main():
    clients = sync_master, sync_reader, sync_replica, asyncio_master, django_redis, celery
    found = {client.__name__: {"rounds": 0, "errors": [], "longest_s": 0} for client in clients}
    for client in clients:
        threading.Thread(target=run, args=(client(), found[client.__name__]), daemon=True).start()
    for _ in sys.stdin:
        print(json.dumps(found), file=sys.__stdout__, flush=True)
    os._exit(0)


if __name__ == "__main__":
    main()
