"""The rows `django`: a whole request, and single calls, with each cache backend. This is the URLconf too."""

import io
import secrets
from collections.abc import Callable
from functools import partial
from importlib.util import find_spec
from typing import Any, Final

import django
from django.conf import settings
from django.core.cache import cache, caches
from django.core.handlers.wsgi import WSGIHandler
from django.db import connection
from django.http import HttpResponse
from django.shortcuts import render
from django.urls import path
from django.utils.module_loading import import_string

from ..common.results import Row, missing
from ..common.turns import Call, Calls, busy_and_idle
from .models import TEXT, order

_MIDDLEWARE: Final = [
    "django.middleware.security.SecurityMiddleware",
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.middleware.common.CommonMiddleware",
    "django.middleware.csrf.CsrfViewMiddleware",
    "django.middleware.clickjacking.XFrameOptionsMiddleware",
]
_PAGE: Final = """{% load cache %}<h1>{{ product.0 }}</h1>
<p>{{ profile.name }}: {{ order.items|length }} items</p>
{% cache 600 menu %}{% for entry in menu %}<a href="/{{ entry }}">{{ entry }}</a>{% endfor %}{% endcache %}
{% if flags.prices %}<p>{{ prices|length }} offers</p>{% endif %}"""
_VCACHE: Final = {
    "KEY_PREFIX": "v",
    "OPTIONS": {"CLIENT_SIDE_CACHE": {"ENABLED": True}, "SERIALIZER": "pickle"},
}
"""django-vcache needs Python 3.12. It shares django-redis' server, and only pickle can store the order."""
_PRICES: Final = {f"price:{number}": number * 1.5 for number in range(5)}
_VALUES: Final = {
    "flags": {"prices": True, "beta": False},
    "profile:7": {"name": "Ann", "language": "en", "groups": [1, 4]},
    "order:7": order(7),
    **_PRICES,
}
_CALLS: Final[dict[str, Callable[[Any], object]]] = {
    "set": lambda backend: backend.set("text", TEXT),
    "incr": lambda backend: backend.incr("views:7"),
    "refused add": lambda backend: backend.add("views:7", 0),
    "get_many of 5": lambda backend: backend.get_many(_PRICES),
}


def _product(request: Any) -> HttpResponse:
    """Seven cache reads, with the session and the template's fragment; one query; `add`, `incr` and `set`."""
    user = request.session["user"]
    cache.add(f"views:{user}", 0)
    cache.incr(f"views:{user}")
    with connection.cursor() as cursor:
        product = cursor.execute("SELECT name, price FROM product WHERE id = %s", [1]).fetchone()
    context = {
        "product": product,
        "flags": cache.get("flags"),
        "profile": cache.get(f"profile:{user}"),
        "order": cache.get(f"order:{user}"),
        "menu": cache.get_or_set("menu", lambda: [f"section-{number}" for number in range(10)]),
        "prices": cache.get_many(_PRICES),
    }
    cache.set(f"seen:{user}", {"path": request.path, "product": 1})
    return render(request, "page", context)


urlpatterns = [path("product/", _product)]


class _Site:
    def __init__(self, directory: str) -> None:
        loaders = [("django.template.loaders.locmem.Loader", {"page": _PAGE})]
        options = {"loaders": [("django.template.loaders.cached.Loader", loaders)]}
        database = {"ENGINE": "django.db.backends.sqlite3", "NAME": f"{directory}/site.db"}
        settings.configure(
            SECRET_KEY=secrets.token_hex(),
            ALLOWED_HOSTS=["localhost"],
            ROOT_URLCONF=__name__,
            MIDDLEWARE=_MIDDLEWARE,
            SESSION_ENGINE="django.contrib.sessions.backends.cache",
            DATABASES={"default": {**database, "CONN_MAX_AGE": None}},
            TEMPLATES=[{"BACKEND": "django.template.backends.django.DjangoTemplates", "OPTIONS": options}],
        )
        django.setup()
        with connection.cursor() as cursor:
            cursor.execute("CREATE TABLE product AS SELECT 1 AS id, 'Tea' AS name, 3.5 AS price")
        self._handler, self._backend = WSGIHandler(), None

    def request_with(self, backend: Any) -> Call:
        caches["default"] = self._backend = backend
        backend.set_many(_VALUES)
        session = import_string(f"{settings.SESSION_ENGINE}.SessionStore")()
        session["user"] = 7
        session.save()
        request = partial(self._request, backend, f"sessionid={session.session_key}")
        assert all(part in request() for part in (b"Tea", b"Ann: 5 items", b"section-9", b"5 offers"))
        return request

    def _request(self, backend: Any, cookie: str) -> bytes:
        # With an alias for each backend, every request would pay for closing all of them.
        if backend is not self._backend:
            caches["default"] = self._backend = backend
        environ = {"REQUEST_METHOD": "GET", "PATH_INFO": "/product/", "HTTP_HOST": "localhost"}
        response = self._handler(
            {**environ, "HTTP_COOKIE": cookie, "wsgi.input": io.BytesIO()}, lambda *_: None
        )
        response.close()
        assert response.status_code == 200
        return bytes(response.content)


def run(url: str, redis_url: str, directory: str, seconds: float) -> list[Row]:
    """`redis_url` is empty if there is no Redis."""
    site, backends, rows = _Site(directory), {}, []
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
    rows += busy_and_idle("Django, whole request", ">= 1.7x django-redis", requests, 3 * seconds)
    del backends["LocMemCache"]
    for work, call in _CALLS.items():
        calls: Calls = {name: partial(call, backend) for name, backend in backends.items()}
        rows += busy_and_idle(f"Django, {work}", ">= 1x django-redis", calls, seconds)
    return rows
