"""Tasks share one lock object, and are cancelled at any point of its use."""

import asyncio
import itertools

import pytest

import shmcache

GUARDS = {
    "client": lambda cache, name: cache.client.lock(name, blocking_timeout=20),
    "lock": lambda cache, name: cache.lock(name, 600, timeout=20),
    "semaphore": lambda cache, name: cache.semaphore(name, 1, ttl=600, timeout=20),
}


@pytest.fixture(params=["url", "tcp"])
def run(request, instance, prefix):
    async def main(kind, work):
        async with shmcache.aio.Cache(getattr(instance, request.param), timeout=20) as cache:
            await work(GUARDS[kind](cache, prefix))

    return lambda kind, work: asyncio.run(main(kind, work))


async def cancel_after(turns, call):
    """Whether the call was still running."""
    task = asyncio.create_task(call)
    for _ in range(turns):
        await asyncio.sleep(0)
    task.cancel()
    await asyncio.wait([task])
    return task.cancelled() or task.result() is False


@pytest.mark.parametrize("kind", GUARDS)
def test_eight_tasks_share_one_lock(run, kind):
    steps = []

    async def work(guard):
        for _ in range(5):
            async with guard:
                steps.append("in")
                await asyncio.sleep(0)
                steps.append("out")

    run(kind, lambda guard: asyncio.gather(*(work(guard) for _ in range(8))))
    assert steps == ["in", "out"] * 40


def test_a_late_reply_to_a_release_leaves_the_next_holder_its_token(run):
    async def work(lock):
        change = lock._change

        def overtaken(*args, **kwargs):
            del lock._change
            yield from change(*args, **kwargs)
            assert (yield lock.acquire())

        await lock.acquire()
        lock._change = overtaken
        await lock.release()
        assert await lock.owned()
        await lock.release()

    run("client", work)


@pytest.mark.parametrize("kind", GUARDS)
def test_a_cancelled_acquire_or_release_leaves_the_lock_free(run, kind):
    async def work(guard):
        for acquiring, releasing in itertools.product((1, 2, 4), repeat=2):
            if await cancel_after(acquiring, guard.acquire()):
                assert await guard.acquire()
            await cancel_after(releasing, guard.release())
        async with guard:
            pass

    run(kind, work)


def test_a_cancelled_release_can_be_repeated(run):
    async def work(lock):
        await lock.acquire()
        if await cancel_after(1, lock.release()):
            await lock.release()
        assert not await lock.locked()

    run("client", work)
