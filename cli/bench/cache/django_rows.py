"""The rows `django`: a whole request, and single calls, with each cache backend."""

from collections.abc import Callable
from functools import partial
from importlib.util import find_spec
from typing import Any, Final

from django.utils.module_loading import import_string

from ..common.results import Row, missing
from ..common.turns import Calls, busy_and_idle
from .django_site import PRICES, Site, aset
from .models import TEXT

_VCACHE: Final = {
    "KEY_PREFIX": "v",
    "OPTIONS": {"CLIENT_SIDE_CACHE": {"ENABLED": True}, "SERIALIZER": "pickle"},
}
"""django-vcache shares django-redis' server, and only pickle can store the order."""
_CALLS: Final[dict[str, Callable[[Any], object]]] = {
    "set": lambda backend: backend.set("text", TEXT),
    "incr": lambda backend: backend.incr("views:7"),
    "refused add": lambda backend: backend.add("views:7", 0),
    "get_many of 5": lambda backend: backend.get_many(PRICES),
}


def run(url: str, redis_url: str, directory: str, seconds: float) -> list[Row]:
    """`redis_url` is empty if there is no Redis."""
    site, backends, rows = Site(directory), {}, []
    for name, backend, location in (
        ("shmcache", "shmcache.django.Cache", url),
        ("django-redis", "django_redis.cache.RedisCache", redis_url),
        ("django-vcache", "django_vcache.backend.ValkeyCache", redis_url),
        ("diskcache", "diskcache.DjangoCache", f"{directory}/django"),
        ("LocMemCache", "django.core.cache.backends.locmem.LocMemCache", "bench"),
    ):
        if location and find_spec(backend.partition(".")[0]):
            own = _VCACHE if name == "django-vcache" else {}
            backends[name] = import_string(backend)(location, {"TIMEOUT": 86_400, **own})
        else:
            rows.append(missing("Django", name, "it is not installed"))
    if "diskcache" in backends:
        # Its best case: reopening its databases would take far longer than the rest of the request.
        backends["diskcache"].close = lambda: None
    requests = {name: site.request_with(backend) for name, backend in backends.items()}
    rows += busy_and_idle(
        "Django, whole request", ">= 1.7x django-redis", requests, 3 * seconds, ">= 0.87x LocMemCache"
    )
    del backends["LocMemCache"]
    for work, call in _CALLS.items():
        calls: Calls = {name: partial(call, backend) for name, backend in backends.items()}
        rows += busy_and_idle(f"Django, {work}", ">= 1x django-redis", calls, seconds)
    calls = {name: partial(aset, backends[name]) for name in ("shmcache", "django-redis") if name in backends}
    return rows + busy_and_idle("Django, aset", ">= 1x django-redis", calls, seconds, ">= 5x django-redis")
