"""With `stale`, a refresh never uses an argument that belongs to a call which has returned."""

import asyncio
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from sqlalchemy import create_engine, text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

POOL = {"pool_size": 2, "max_overflow": 0, "pool_timeout": 5}
OPTIONS = [
    {"ignore": ["session"]},
    {"key": "user:{uid}", "ignore": ["session"]},
    {"key": lambda session, uid: f"user:{uid}"},
]
IDS = ["ignore", "pattern", "function"]


@pytest.mark.parametrize("options", OPTIONS, ids=IDS)
def test_stale_hits_leave_no_connection_checked_out(local, tmp_path, options):
    engine = create_engine(f"sqlite:///{tmp_path}/db", **POOL)
    threads = []

    @local.memoize(0.001, stale=60, background=True, **options)
    def user(session, uid):
        threads.append(threading.current_thread())
        return session.scalar(text("select :uid"), {"uid": uid})

    for uid in [*range(5)] * 2:
        time.sleep(0.002)
        with Session(engine) as session:
            assert user(session, uid) == uid
    local.close()
    assert (engine.pool.checkedout(), threads) == (0, [threading.current_thread()] * 10)
    engine.dispose()


def test_stale_hits_of_tasks_leave_no_connection_checked_out(local, tmp_path):
    tasks = []

    @local.memoize(0.001, stale=60, background=True, ignore=["session"])
    async def user(session, uid):
        tasks.append(asyncio.current_task())
        return await session.scalar(text("select :uid"), {"uid": uid})

    async def main():
        engine = create_async_engine(f"sqlite+aiosqlite:///{tmp_path}/db", **POOL)
        for uid in [*range(5)] * 2:
            await asyncio.sleep(0.002)
            async with AsyncSession(engine) as session:
                assert await user(session, uid) == uid
        assert (engine.pool.checkedout(), tasks) == (0, [asyncio.current_task()] * 10)
        await engine.dispose()

    asyncio.run(main())


def test_one_caller_refreshes_and_the_others_do_not_wait(make):
    def load(session):
        return session()

    here, elsewhere = (
        make().memoize(0.001, stale=60, background=True, ignore=["session"])(load) for _ in range(2)
    )
    entered, released = threading.Event(), threading.Event()
    assert here(lambda: "old") == "old"
    time.sleep(0.002)
    with ThreadPoolExecutor(1) as pool:
        refreshing = pool.submit(here, lambda: (entered.set(), released.wait(30), "new")[-1])
        assert entered.wait(30)
        assert [here(pytest.fail), elsewhere(pytest.fail)] == ["old", "old"]
        released.set()
        assert refreshing.result() == "new"


def test_tasks_do_not_wait_and_a_cancelled_refresh_passes_on(local):
    @local.memoize(0.001, stale=60, background=True, ignore=["session"])
    async def load(session):
        return await session()

    async def main():
        await load(lambda: asyncio.sleep(0, "old"))
        await asyncio.sleep(0.002)
        entered = asyncio.Event()
        refreshing = asyncio.create_task(load(lambda: entered.set() or asyncio.Future()))
        await entered.wait()
        assert await load(pytest.fail) == "old"
        refreshing.cancel()
        while await load(lambda: asyncio.sleep(0, "new")) != "new":
            await asyncio.sleep(0.02)
        assert refreshing.cancelled()

    asyncio.run(asyncio.wait_for(main(), 30))


def test_a_failed_refresh_returns_the_stale_value(local, caplog):
    load = local.memoize(0.001, stale=60, background=True, ignore=["session"])(lambda session: session())
    assert load(lambda: "old") == "old"
    time.sleep(0.002)
    assert (load(lambda: 1 / 0), "ZeroDivisionError" in caplog.text) == ("old", True)


def test_plain_arguments_are_still_refreshed_in_the_background(local):
    load = local.memoize(0.001, stale=60, background=True, key=lambda _: "k")(lambda value: value)
    assert load("old") == "old"
    time.sleep(0.002)
    assert load("new") == "old"


class Query:
    def __init__(self):
        self.page = 1


RESUME = threading.Semaphore(0)


def late_page(query):
    if threading.current_thread() is not threading.main_thread():
        assert RESUME.acquire(timeout=30)
    return query["page"] if type(query) is dict else query.page


@pytest.mark.parametrize(
    ("make", "key"),
    [
        (lambda: {"page": 1}, None),
        (lambda: {"page": 1}, "{query[page]}"),
        (Query, None),
        (Query, "{query.page}"),
    ],
)
def test_a_background_refresh_stores_nothing_for_changed_arguments(local, make, key):
    page, query = local.memoize(0.001, stale=60, background=True, key=key)(late_page), make()
    assert page(query) == 1
    time.sleep(0.002)
    assert page(query) == 1
    (query if type(query) is dict else vars(query))["page"] = 2
    RESUME.release()
    # It waits for the refresh.
    local.close()
    RESUME.release()
    assert page(make()) == 1
    local.close()
