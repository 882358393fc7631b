"""The rows `limits`: an admitted hit of each strategy of the library behind Flask-Limiter and slowapi."""

import itertools
from importlib import import_module

from limits import parse
from limits.storage import storage_from_string
from limits.strategies import STRATEGIES

from ..common.results import Row
from ..common.turns import Calls, busy_and_idle


def run(url: str, redis_url: str, seconds: float) -> list[Row]:
    """`redis_url` is empty if there is no Redis."""
    import_module("shmcache.ratelimit")
    storages = {"shmcache": storage_from_string(url)}
    if redis_url:
        storages["Redis"] = storage_from_string(f"redis+{redis_url}")
    rows, limits = [], itertools.repeat(parse("1000/second"))
    for work, strategy in STRATEGIES.items():
        users = itertools.cycle([f"{work} {number}" for number in range(1000)])
        calls: Calls = {
            name: map(strategy(one).hit, limits, users).__next__ for name, one in storages.items()
        }
        rows += busy_and_idle(f"rate limit, {work}", ">= 2x", calls, seconds)
    return rows
