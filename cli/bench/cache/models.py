"""The rows `model`: hits of a memoized function that returns a Pydantic model."""

import datetime
import secrets
from functools import partial
from typing import Any

from pydantic import BaseModel

import shmcache

from ..common.results import Row
from ..common.turns import IDLE_S, Calls, in_turns

WORK = "memoize, hit of a Pydantic model"


class Item(BaseModel):
    sku: str
    amount: int
    price: float


class Order(BaseModel):
    id: int
    customer: str
    placed: datetime.datetime
    items: list[Item]


def order(id: int) -> Order:
    items = [Item(sku=f"A-{number}", amount=number, price=9.99) for number in range(5)]
    return Order(id=id, customer="Ann", placed=datetime.datetime(2026, 1, 1), items=items)


def run(url: str, diskcache: Any, seconds: float) -> list[Row]:
    """Both unpickle the model. shmcache also verifies its signature, as it does in production."""
    with shmcache.Cache(url, when_down="raise", pickle=[secrets.token_bytes(32)]) as cache:
        calls: Calls = {"shmcache": partial(cache.memoize(600)(order), 7)}
        if diskcache is not None:
            calls["diskcache"] = partial(diskcache.memoize(expire=600)(order), 7)
        for call in calls.values():
            call()
        rows = in_turns(WORK, "", calls, seconds)
        rows += in_turns(f"{WORK}, after 1 ms idle", "", calls, seconds, IDLE_S)
        assert cache.stats()["loads"] == 1, "only hits are measured"
        return rows
