"""Memoized functions and methods keep their parameter and result types."""

from collections.abc import Callable
from typing import Self, assert_type

import shmcache
import shmcache.aio

cache = shmcache.Cache()


@cache.memoize
def bare(sku: str, amount: int = 1) -> float:
    return 1.0


@shmcache.cached(60, tags=["{sku}"], hash_key=True, copy=False)
def timed(sku: str) -> list[int]:
    return []


@cache.memoize(ttl=lambda result: 60 if result else 1, ignore=["session"])
async def fetch(uid: int, *, session: object = None) -> bytes:
    return b""


class Shop:
    @cache.memoize(key="a:{self}:{year}")
    def orders(self, year: int) -> list[str]:
        return []

    @cache.memoize(key="b:{self}:{year}")
    async def later(self, year: int) -> str:
        return ""

    @classmethod
    @cache.memoize(key="c:{name}")
    def named(cls, name: str) -> int:
        return 1

    @classmethod
    @shmcache.cached(key="d:{name}")
    async def found(cls, name: str) -> bool:
        return True

    @staticmethod
    @cache.memoize
    def tax(amount: float) -> float:
        return amount

    @staticmethod
    @cache.memoize(60)
    def constant() -> str:
        return ""

    @property
    @cache.memoize(key="e:{self}")
    def size(self) -> int:
        return 1

    def total(self) -> Self:
        assert_type(self.orders(2020), list[str])
        return self


class Outlet(Shop):
    pass


def functions() -> None:
    assert_type(bare("a", amount=2), float)
    assert_type(timed("a"), list[int])
    assert_type(bare.key("a"), str)
    assert_type(bare.delete("a"), bool)
    assert_type(bare.refresh("a"), float)
    assert_type(bare.__wrapped__("a"), float)
    assert_type(bare.cache_info().hits, int)
    assert_type(bare.__name__, str)
    assert_type(cache.memoize(len, ttl=1)("a"), int)
    bare.cache_clear()
    plain: Callable[[str], float] = bare
    plain("a")
    bare(1)  # type: ignore[arg-type]
    bare.refresh()  # type: ignore[call-arg]
    bare.delete(1)  # type: ignore[arg-type]
    cache.memoize(tll=1)  # type: ignore[call-overload]
    assert_type(cache.get_or_compute("k", lambda: "text", ttl=lambda text: len(text)), str)


def methods(shop: Shop, outlet: Outlet) -> None:
    assert_type(shop.orders(2020), list[str])
    assert_type(outlet.orders(year=2020), list[str])
    assert_type(Shop.orders(shop, 2020), list[str])
    assert_type(Shop.orders.delete(shop, 2020), bool)
    assert_type(shop.orders.refresh(shop, 2020), list[str])
    assert_type(Shop.named("a"), int)
    assert_type(shop.named("a"), int)
    assert_type(Outlet.named("a"), int)
    assert_type(Shop.named.delete(Shop, "a"), bool)
    assert_type(Shop.tax(1.0), float)
    assert_type(shop.tax(1.0), float)
    assert_type(shop.constant(), str)
    assert_type(Shop.constant(), str)
    assert_type(shop.size, int)
    shop.orders("2020")  # type: ignore[arg-type]
    shop.orders.key(2020)  # type: ignore[call-arg, arg-type]
    Shop.named(1)  # type: ignore[arg-type]
    shop.tax("a")  # type: ignore[arg-type]


async def coroutines(shop: Shop) -> None:
    assert_type(await fetch(1), bytes)
    assert_type(await fetch.refresh(1), bytes)
    assert_type(await fetch.delete(1), bool)
    assert_type(fetch.key(1), str)
    await fetch.cache_clear()
    assert_type(await shop.later(2020), str)
    assert_type(await shop.later.delete(shop, 2020), bool)
    assert_type(await Shop.found("a"), bool)
    await fetch("a")  # type: ignore[arg-type]
    fetch.delete(1)  # type: ignore[unused-coroutine]
