"""Uses `memory://` with nothing but the wheel: in packaging/release, and in test_macos.py."""

import gc
import os
import sys
import tempfile
import time
from pathlib import Path

import shmcache

BYTES = 100_000


def overwrite(cache):
    """Enough writes and ticks for the engine to reuse every page that is not pinned."""
    for number in range(20):
        cache.set(f"value{number % 3}", bytes([number]) * BYTES)
        time.sleep(0.02)


def use_client():
    with shmcache.connect("memory://") as client:
        assert client.pipeline(True).set("count", 1).incr("count").execute()[1] == 2
        assert client.blpop(["empty"], 0.01) is None
        assert client.eval("return redis.call('GET', KEYS[1])", 1, "count") == b"2"
        # A Lua error unwinds through Rust's frames.
        assert client.eval("return pcall(redis.call, 'NO-SUCH-COMMAND') or 'caught'", 0) == b"caught"


def use_views():
    """A forked child keeps its view, also after the parent has dropped its own."""
    with shmcache.Cache("memory://", when_down="raise") as cache:
        cache.set("value0", b"v" * BYTES)
        view = cache.view("value0")
        assert type(view.obj).__name__ == "View", "a copy"
        overwrite(cache)
        assert view == b"v" * BYTES
        done, tell = os.pipe()
        if not (child := os.fork()):
            os.close(tell)
            os.read(done, 1)
            os._exit(view != b"v" * BYTES or cache.get("value0") is not None)
        del view
        overwrite(cache)
        os.close(tell)
        assert os.waitpid(child, 0)[1] == 0


def use_descriptors():
    """A closed cache keeps none, also after a view."""
    gc.collect()
    before = len(os.listdir("/dev/fd"))
    with shmcache.Cache("memory://") as cache:
        cache.set("value", bytes(BYTES))
        cache.view("value")
    del cache
    gc.collect()
    assert len(os.listdir("/dev/fd")) == before


def use_lazy_imports():
    """An edit behind a `lazy import` is a miss."""
    forms = {
        "lazy from shop.rates import get": "get()",
        "lazy from shop.rates import VAT": "VAT[0]",
        "lazy from shop import rates": "rates.get()",
        "lazy import shop.rates": "shop.rates.get()",
    }
    sys.dont_write_bytecode = True
    with shmcache.Cache("memory://") as cache, tempfile.TemporaryDirectory() as folder:
        sys.path.insert(0, folder)
        Path(folder, "shop").mkdir()
        Path(folder, "shop/__init__.py").touch()
        for statement, expression in forms.items():
            Path(folder, "prices.py").write_text(f"{statement}\ndef price(): return {expression}")
            for rate in (19, 7):
                Path(folder, "shop/rates.py").write_text(f"VAT = [{rate}]\ndef get(): return {rate}")
                for name in ("prices", "shop", "shop.rates"):
                    sys.modules.pop(name, None)
                price = cache.memoize(__import__("prices").price)
                assert price() == price() == rate, statement


if __name__ == "__main__":
    use_client()
    use_descriptors()
    use_views()
    if sys.version_info >= (3, 15):
        use_lazy_imports()
