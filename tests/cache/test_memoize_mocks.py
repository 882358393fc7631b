"""A result that was computed with a test double in reach stays in its process, and ends with the double."""

import asyncio
import contextlib
import importlib
import os
import subprocess
import sys
import threading
import types
from unittest import mock

import pytest

from tests.support.instance import wait_until

SHOP = """
import os, time, msgpack, shmcache
cache = shmcache.Cache({url!r}, prefix={prefix!r}, when_down="raise", timeout=20)
RATE = int("1")
OPTIONS = dict(fee=1)

class Database:
    def query(self):
        return fetch()

def fetch():
    return "real"

async def download():
    return "real"

db = Database()

@cache.memoize(key="price:{{sku}}")
def price(sku):
    from colorsys import rgb_to_hls
    library = msgpack.Packer().pack(1), msgpack.packb(1), rgb_to_hls(0, 0, 0)
    return repr((db.query(), RATE, OPTIONS["fee"], os.environ.get("SHOP_MODE"), time.gmtime(0)[0], library))

@cache.memoize
async def page():
    return await download()

@cache.memoize(ignore=["session"])
def user(session):
    return session.query()

class Orders:
    def __init__(self, session):
        self.session = session

    @cache.memoize(key="orders", ignore=["self"])
    def all(self):
        return self.load()

    def load(self):
        return self.session.query()

@cache.memoize(0.001, key="slow", stale=60, background=True)
def slow():
    wait()
    return fetch()

wait = lambda: None
VARIABLE = "SHOP_REGION"

@cache.memoize(key="option:{{name}}")
def option(name):
    return OPTIONS.get(name), os.getenv(VARIABLE)

@cache.memoize(key="expanded")
def expanded():
    return os.path.expandvars("in $SHOP_REGION")
"""


class FakeDatabase:
    def query(self):
        return "fake"


@pytest.fixture
def shop(instance, prefix, tmp_path, monkeypatch):
    (tmp_path / "shop.py").write_text(SHOP.format(url=instance.url, prefix=prefix))
    monkeypatch.syspath_prepend(tmp_path)
    module = importlib.import_module("shop")
    yield module
    module.cache.close()
    del sys.modules["shop"]


@contextlib.contextmanager
def monkeypatched(method, *arguments):
    with pytest.MonkeyPatch.context() as patcher:
        getattr(patcher, method)(*arguments)
        yield


@contextlib.contextmanager
def assigned(target, name, value):
    old = vars(target).copy()
    setattr(target, name, value)
    yield
    delattr(target, name)
    vars(target).update(old)


PATCHES = {
    "function": lambda shop: mock.patch("shop.fetch", return_value="fake"),
    "autospec": lambda shop: mock.patch("shop.fetch", autospec=True, return_value="fake"),
    "object": lambda shop: mock.patch("shop.db", **{"query.return_value": "fake"}),
    "fake object": lambda shop: mock.patch("shop.db", FakeDatabase()),
    "attribute": lambda shop: mock.patch.object(shop.db, "query", return_value="fake"),
    "method": lambda shop: mock.patch.object(shop.Database, "query", autospec=True, return_value="fake"),
    "multiple": lambda shop: mock.patch.multiple(shop, OPTIONS={"fee": 1}, RATE=2),
    "dict": lambda shop: mock.patch.dict(shop.OPTIONS, fee=2),
    "environment": lambda shop: mock.patch.dict("os.environ", SHOP_MODE="fake"),
    "standard library": lambda shop: mock.patch("time.gmtime", return_value=[1]),
    "inside a library": lambda shop: mock.patch("msgpack.Packer", **{"return_value.pack.return_value": 1}),
    "local import": lambda shop: mock.patch("colorsys.rgb_to_hls", return_value="fake"),
    "monkeypatch function": lambda shop: monkeypatched("setattr", shop, "fetch", lambda: "fake"),
    "monkeypatch method": lambda shop: monkeypatched("setattr", shop.Database, "query", lambda _: "fake"),
    "monkeypatch constant": lambda shop: monkeypatched("setattr", "shop.RATE", 2),
    "monkeypatch setenv": lambda shop: monkeypatched("setenv", "SHOP_MODE", "fake"),
    "monkeypatch setitem": lambda shop: monkeypatched("setitem", shop.OPTIONS, "fee", 2),
    "assigned mock": lambda shop: assigned(shop, "db", mock.Mock(**{"query.return_value": "fake"})),
    "assigned attribute": lambda shop: assigned(shop.db, "query", mock.Mock(return_value="fake")),
}


@pytest.mark.slow_after_first
@pytest.mark.parametrize("is_called_before", [False, True], ids=["first call", "later call"])
@pytest.mark.parametrize("name", PATCHES)
def test_a_patched_call_shares_nothing(shop, local, name, is_called_before):
    real, is_shared = shop.price.__wrapped__("a"), "memory://" not in repr(local)
    if is_called_before:
        shop.price("a")
    with PATCHES[name](shop):
        assert shop.price("a") == shop.price("a") == shop.price.__wrapped__("a") != real
        assert shop.price.cache_info().hits == 1
        shared = real if is_called_before else None
        assert local.get("price:a") == (shared if is_shared else shop.price.__wrapped__("a"))
    assert (shop.price("a"), local.get("price:a")) == (real, real)
    assert shop.price.cache_info().hits == 1 + (is_called_before and is_shared)


@pytest.fixture
def region():
    """A variable that no patcher has set."""
    os.environ["SHOP_REGION"] = "real"
    yield
    del os.environ["SHOP_REGION"]


@contextlib.contextmanager
def edited_environment(edit):
    with mock.patch.dict(os.environ):
        edit()
        yield


ITEM_PATCHES = {
    "cleared environment": lambda shop: mock.patch.dict(os.environ, clear=True),
    "variable in a constant": lambda shop: mock.patch.dict(os.environ, SHOP_REGION="fake"),
    "removed in the block": lambda shop: edited_environment(lambda: os.environ.pop("SHOP_REGION")),
    "set in the block": lambda shop: edited_environment(lambda: os.environ.update(SHOP_REGION="fake")),
    "cleared dict": lambda shop: mock.patch.dict(shop.OPTIONS, clear=True),
    "key in an argument": lambda shop: mock.patch.dict(shop.OPTIONS, fee=2),
    "monkeypatch delitem": lambda shop: monkeypatched("delitem", shop.OPTIONS, "fee"),
}


@pytest.mark.needs_server
@pytest.mark.parametrize("name", ITEM_PATCHES)
def test_a_call_with_patched_items_shares_nothing(shop, local, region, name):
    patcher = ITEM_PATCHES[name](shop)
    with patcher:
        assert shop.option("fee") == shop.option("fee") != (1, "real")
        assert (local.get("option:fee"), shop.option.cache_info().hits) == (None, 1)
    assert shop.option("fee") == local.get("option:fee") == (1, "real")


def test_a_cleared_environment_counts_for_code_that_names_no_variable(shop, region):
    with mock.patch.dict(os.environ, clear=True):
        assert shop.expanded() == "in $SHOP_REGION"
    assert shop.expanded() == "in real"


def test_a_clearing_patch_does_not_count_after_its_end(shop, local):
    patcher = mock.patch.dict(os.environ, clear=True)
    with mock.patch.dict(os.environ, SHOP_OTHER="1"), patcher:
        shop.price("a")
    assert shop.price("a") == local.get("price:a")
    assert shop.price.cache_info().hits == 0


MOCKS = {
    "plain": mock.Mock,
    "magic": mock.MagicMock,
    "async": mock.AsyncMock,
    "spec": lambda: mock.MagicMock(spec=dict),
    "autospec": lambda: mock.create_autospec(FakeDatabase, instance=True),
    "nested": lambda: {"rows": [mock.MagicMock()]},
}


@pytest.mark.parametrize("kind", MOCKS)
def test_a_result_that_is_a_mock_is_returned(shop, kind):
    result = MOCKS[kind]()
    with mock.patch("shop.fetch", return_value=result), mock.patch("shop.download", return_value=result):
        assert shop.user(shop.db) is asyncio.run(shop.page()) is result
    assert shop.user(shop.db) == "real"


def test_a_loader_can_return_a_mock(cache):
    result = mock.Mock()
    assert cache.get_or_compute("k", lambda: result) is result
    assert cache.get_or_compute("k", lambda: 1) == 1


def test_each_activation_of_a_patch_has_its_own_results(shop):
    @mock.patch("shop.fetch")
    def run(result, fetch):
        fetch.return_value = result
        return result in shop.price("a")

    assert run("first") and run("second")


def test_a_fake_that_is_assigned_by_hand_is_noticed(shop):
    with assigned(shop, "fetch", lambda: "fake"):
        assert "fake" in shop.price("a")
    assert "real" in shop.price("a")


def test_an_async_mock(shop):
    with mock.patch("shop.download", return_value="fake") as download:
        assert (asyncio.run(shop.page()), asyncio.run(shop.page()), download.await_count) == (
            "fake",
            "fake",
            1,
        )
    assert asyncio.run(shop.page()) == "real"


@pytest.mark.parametrize(
    "double", [FakeDatabase(), mock.Mock(**{"query.return_value": "fake"})], ids=["fake", "mock"]
)
def test_a_double_that_the_key_omits(shop, double):
    assert [shop.user(session) for session in (double, shop.db, double)] == ["fake", "real", "fake"]
    assert [shop.Orders(session).all() for session in (double, shop.db)] == ["fake", "real"]


def test_a_patch_that_a_method_reaches_through_its_object(shop):
    with mock.patch("shop.fetch", return_value="fake"):
        assert shop.user(shop.db) == "fake"
    with mock.patch.object(shop.Database, "query", return_value="fake"):
        assert shop.Orders(shop.db).all() == "fake"
    assert (shop.user(shop.db), shop.Orders(shop.db).all()) == ("real", "real")


def test_the_code_under_test_can_invalidate(shop):
    with mock.patch("shop.fetch", return_value="fake") as fetch:
        for invalidate in (
            lambda: shop.cache.delete("price:a"),
            lambda: shop.price.delete("a"),
            shop.price.cache_clear,
        ):
            shop.price("a")
            invalidate()
        shop.price("a")
    assert fetch.call_count == 4


def test_a_patch_that_begins_during_a_refresh(shop, local):
    go = threading.Event()
    shop.wait = types.MethodType(threading.Event.wait, go)
    go.set()
    assert shop.slow() == "real"
    wait_until(lambda: local.get("slow") is None)
    go.clear()
    assert shop.slow() == "real"
    with mock.patch("shop.fetch", return_value="fake"):
        go.set()
        shop.cache.close()
    assert shop.slow() == "real"


@pytest.mark.slow
@pytest.mark.needs_server
def test_the_running_application_does_not_get_a_mock_s_result(shop, tmp_path):
    def output(program):
        return subprocess.check_output(
            [sys.executable, "-c", f"import shop\n{program}"], cwd=tmp_path, text=True
        )

    # The mock library is imported after the function's first call.
    patched = "from unittest import mock\nwith mock.patch('shop.RATE', 777): print(shop.price('b'))"
    assert "777" in output(f"shop.price('a')\n{patched}")
    # It is imported before, and first used after a hit.
    early = "from unittest import mock\nshop.price('b'), shop.price('b')\n"
    assigned = "shop.fetch = mock.Mock(return_value='fake'); print(shop.price('b'))"
    assert "777" in output(early + patched) and "fake" in output(early + assigned)
    assert "777" not in output("print(shop.price('b'))")
    with mock.patch.object(shop.Database, "query", return_value="fake"):
        shop.price("c")
    assert shop.price("b") == shop.price.__wrapped__("b")
    assert "fake" not in output("print(shop.price('c'))")


@pytest.mark.slow
def test_a_patch_is_found_without_reference_counts():
    """As in a free-threaded build, where an object adds nothing to the count of its class."""
    program = """
import os, sys, shmcache
from unittest import mock
cache = shmcache.Cache("memory://")
sys.modules["shmcache.cache.fingerprints.doubles"]._COUNTS_INSTANCES = False
sys.getrefcount = lambda one, real=sys.getrefcount: 1 if isinstance(one, type) else real(one)
user = cache.memoize(lambda number: os.getuid())
user(0), user(1)
with mock.patch("os.getuid", lambda: -1):
    assert user(2) == -1
assert user(2) == os.getuid()
"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=120)
