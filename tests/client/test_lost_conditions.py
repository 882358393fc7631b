"""A conditional write whose reply is lost reports no false result, and leaves no lock behind."""

import asyncio
import inspect
import uuid

import pytest

import shmcache
from shmcache.cache.backend import BackendCache
from shmcache.cache.drivers import Driver
from shmcache.errors import CacheTimeout, OutcomeUnknown, Unavailable


@pytest.fixture
def url():
    return f"memory://{uuid.uuid4().hex}"


async def result(call):
    return await call if inspect.isawaitable(call) else call


@pytest.mark.parametrize("kind", [shmcache.Cache, shmcache.aio.Cache, BackendCache])
@pytest.mark.parametrize(
    ("command", "error"),
    [
        ("SET", OutcomeUnknown),
        ("SET", Unavailable),
        ("PEXPIRE", CacheTimeout),
        ("PEXPIRE", Unavailable),
        ("PERSIST", OutcomeUnknown),
    ],
)
def test_add_and_touch_return_false_only_if_they_never_ran(url, monkeypatch, kind, command, error):
    send = Driver.send

    async def fail(self, *commands, **options):
        if commands[0][0] == command:
            raise error("no reply")
        return await send(self, *commands, **options)

    async def run():
        cache = kind(url, when_down="load")
        try:
            await result(cache.set("old", 1))
            monkeypatch.setattr(Driver, "send", fail)
            if command == "SET":
                return await result((cache.store_new if kind is BackendCache else cache.add)("new", 1, 60))
            return await result(cache.touch("old", None if command == "PERSIST" else 60))
        finally:
            await result(cache.close())

    if error is Unavailable:
        assert asyncio.run(run()) is False
    else:
        with pytest.raises(OutcomeUnknown):
            asyncio.run(run())


@pytest.mark.parametrize("connect", [shmcache.connect, shmcache.aio.connect])
@pytest.mark.parametrize("case", ["repeated", "not repeated", "shared token"])
def test_a_lock_whose_reply_is_lost_is_held_or_free(url, connect, case):
    async def run(other):
        client = connect(url, retry_writes=case != "not repeated", timeout=60)

        def lose_reply(*args, **options):
            del client.set
            other.set(*args, **options)
            raise OutcomeUnknown("no reply")

        client.set, lock = lose_reply, client.lock("lock", blocking=False)
        token = "shared" if case == "shared token" else None
        if token:
            assert other.lock("lock").acquire(token=token)
        if case == "repeated":
            assert await result(lock.acquire())
            await result(lock.release())
        else:
            with pytest.raises(OutcomeUnknown):
                await result(lock.acquire(token=token))
        assert other.exists("lock") == bool(token)
        await result(client.close())

    with shmcache.connect(url) as other:
        asyncio.run(run(other))
