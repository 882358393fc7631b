"""Methods about the instance instead of its data: as redis-py has them, by shared memory and by tcp, with threads and asyncio; and what of redis-py's is not here."""

import asyncio
import contextlib
import datetime
import pydoc
import time
from collections.abc import Callable, Iterator
from typing import Any
from unittest import mock

import pytest
import redis

import shmcache
from shmcache.client.unsupported import INSTEAD
from shmcache.errors import CommandFailed, Unsupported
from tests.client.conftest import AwaitedClient
from tests.persistence.calls import keeper_call
from tests.support.instance import RunningInstance, running_instance, wait_until
from tests.support.real_redis import real_redis


@pytest.fixture(scope="module")
def instance() -> Iterator[RunningInstance]:
    with running_instance(workers=2, memory="64MB", channels="true", listen="tcp://127.0.0.1:0") as running:
        yield running


@pytest.fixture(params=["memory", "tcp", "asyncio", "asyncio by tcp"])
def client(instance: RunningInstance, request: pytest.FixtureRequest) -> Iterator[Any]:
    url = instance.tcp if "tcp" in request.param else instance.url
    with contextlib.closing((AwaitedClient if "asyncio" in request.param else shmcache.connect)(url)) as found:
        yield found


@pytest.fixture(scope="module")
def real(redis_server_program: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[redis.Redis]:
    with real_redis(redis_server_program, "--dir", str(tmp_path_factory.mktemp("real"))) as found:
        yield found.client


CALLS: list[Callable[[Any], Any]] = [
    lambda c: c.config_set("maxmemory-policy", "allkeys-lfu"),
    lambda c: c.config_get("maxmemory-policy"),
    lambda c: c.config_set(b"MAXMEMORY-SAMPLES", 6),
    lambda c: c.config_get(b"maxmemory-samples", "maxmemory-P*"),
    lambda c: c.config_get("nosuch"),
    lambda c: c.config_set("lfu-log-factor", 7, "lfu-decay-time", 3),
    lambda c: c.config_get("lfu-*"),
    lambda c: c.config_set("maxmemory", "40mb"),
    lambda c: c.config_get("maxmemory"),
    lambda c: c.config_set("hash-max-listpack-entries", 100),
    lambda c: c.config_get("hash-max-*-entries"),
    lambda c: c.config_set("slowlog-log-slower-than", 0),
    lambda c: c.slowlog_reset(),
    lambda c: c.set("k", 1),
    lambda c: c.config_set("slowlog-log-slower-than", -1),
    lambda c: [entry["command"] for entry in c.slowlog_get() if b"SET k" in entry["command"]],
    lambda c: {name: type(value) for name, value in c.slowlog_get(1)[0].items()},
    lambda c: c.slowlog_len() > 0,
    lambda c: len(c.slowlog_get(0)),
    lambda c: c.slowlog_reset(),
    lambda c: c.slowlog_get(-1),
    lambda c: c.slowlog_len(),
    lambda c: c.config_set("save", "900 1"),
    lambda c: c.config_get("save"),
    lambda c: c.config_set("save", ""),
    lambda c: c.save(),
    lambda c: abs(c.lastsave() - datetime.datetime.now()) < datetime.timedelta(seconds=10),
    lambda c: c.client_setname(""),
    lambda c: c.client_getname(),
    lambda c: c.client_setname("me"),
    lambda c: c.client_getname(),
    lambda c: type(c.client_id()),
    lambda c: c.client_id() == c.client_id(),
]


@pytest.mark.slow_after_first
def test_calls_give_what_redis_gives(client: Any, real: redis.Redis):
    for number, call in enumerate(CALLS):
        assert call(client) == call(real), f"call {number}"


def test_a_snapshot_is_begun(client: Any, instance: RunningInstance):
    def snapshots() -> int:
        return keeper_call(instance, "status")["made"] if instance.child_pid("keeper") else 0

    before, made = client.lastsave(), snapshots()
    assert client.bgsave()
    wait_until(lambda: snapshots() > made, 60, "the snapshot of BGSAVE")
    assert client.lastsave() >= before
    assert client.bgrewriteaof()
    wait_until(lambda: snapshots() > made + 1, 60, "the snapshot of BGREWRITEAOF")


def test_the_append_only_file_is_switched(client: Any):
    assert client.config_get("appendonly") == {"appendonly": "no"}
    assert client.config_set("appendonly", "yes", "appendfsync", "always")
    assert client.config_get("append*") == {"appendonly": "yes", "appendfsync": "always"}
    client.set("durable", 1)
    assert client.config_set("appendonly", "no", "appendfsync", "everysec")
    assert client.config_get("append*") == {"appendonly": "no", "appendfsync": "everysec"}


def test_changes_of_keys_are_told_from_then_on(instance: RunningInstance):
    with shmcache.connect(instance.url) as client, client.pubsub(ignore_subscribe_messages=True) as subscriber:
        assert client.config_set("notify-keyspace-events", "E$")
        assert client.config_get("notify*") == {"notify-keyspace-events": "$E"}
        subscriber.subscribe("__keyevent@0__:set")
        client.set("told", 1)
        assert subscriber.get_message(timeout=10)["data"] == b"told"
        assert client.config_set("notify-keyspace-events", "")
    with shmcache.connect(instance.tcp) as client, pytest.raises(CommandFailed, match="only local clients"):
        client.config_set("notify-keyspace-events", "E$")


@pytest.mark.parametrize(
    ("words", "text"),
    [
        (("port", 1), "'port' cannot be changed at run time"),
        (("maxmemory-policy", "some"), "must be one of"),
        (("maxmemory", "many"), "memory value"),
        (("maxmemory", "1000gb"), "CONFIG SET failed"),
        (("maxmemory-samples", 5, "maxmemory-samples", 6), "duplicate"),
        (("save", "1"), "Invalid save parameters"),
        (("save",), "wrong number of arguments"),
    ],
)
def test_wrong_options(instance: RunningInstance, words: tuple[Any, ...], text: str):
    """Nothing of a call is done if one of its options is wrong."""
    with shmcache.connect(instance.url) as client:
        before = client.config_get()
        with pytest.raises(CommandFailed, match=text):
            client.execute_command("CONFIG", "SET", *words)
        assert client.config_get() == before


def test_a_worker_serves_while_it_administers(instance: RunningInstance):
    """Also if many ask at once."""

    async def run() -> None:
        async with shmcache.aio.connect(instance.url) as client:
            asked = [asyncio.create_task(client.config_get("maxmemory")) for _ in range(12)]
            begun = time.monotonic()
            await client.set("meanwhile", 1)
            assert time.monotonic() - begun < 5
            assert all(await asyncio.gather(*asked))

    asyncio.run(run())


def methods(kind: type) -> set[str]:
    return {name for name in dir(kind) if not name.startswith("_") and hasattr(kind, name)}


def test_every_method_of_redis_py_is_there_or_says_what_is_instead():
    """A gap is a decision: a method that a release of redis-py adds needs one here."""
    missing = methods(redis.Redis) - methods(shmcache.Client)
    assert missing - INSTEAD.keys() == set(), "write these methods, or say in shmcache/client/unsupported.py what to use instead"
    assert INSTEAD.keys() & methods(shmcache.Client) == set()


def test_missing_methods_are_in_nobodys_way(instance: RunningInstance):
    class Mixin:
        def reset(self):
            return "mine"

    class Own(shmcache.Client, Mixin):
        pass

    with Own(instance.url) as client:
        client.role = "reader"
        assert (client.reset(), client.role) == ("mine", "reader")
        assert INSTEAD.keys() & dir(client) == {"reset", "role"}
        assert mock.create_autospec(shmcache.Client).get and mock.Mock(spec=client).get and mock.Mock(spec=shmcache.Client).get
        assert "mget" in pydoc.plain(pydoc.render_doc(shmcache.Client))
        # Python does not specialise any attribute of a class that has one.
        assert not any(hasattr(kind, "__getattr__") for kind in (Own, shmcache.aio.Client, type(client.pipeline()), shmcache.Cache))


def test_a_method_that_is_not_here_names_another(instance: RunningInstance):
    for name in INSTEAD:
        for client in (shmcache.Client(instance.url), shmcache.aio.Client(instance.url)):
            assert not hasattr(client, name)
            with pytest.raises(Unsupported, match=rf"no {name}\(\): .{{10}}"):
                getattr(client, name)
    with shmcache.connect(instance.url) as client:
        with pytest.raises(Unsupported, match="call it on the client"):
            client.pipeline().config_get()
        with pytest.raises(AttributeError, match="no attribute 'nosuch'") as caught:
            client.nosuch()
        assert not isinstance(caught.value, Unsupported)
