"""A small Django site and its URLconf. `bench against` loads it under other releases too."""

import io
import secrets
from functools import partial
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

from ..common.samples import Call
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
PRICES: Final = {f"price:{number}": number * 1.5 for number in range(5)}
_VALUES: Final = {
    "flags": {"prices": True, "beta": False},
    "profile:7": {"name": "Ann", "language": "en", "groups": [1, 4]},
    "order:7": order(7),
    **PRICES,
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
        "prices": cache.get_many(PRICES),
    }
    cache.set(f"seen:{user}", {"path": request.path, "product": 1})
    return render(request, "page", context)


async def aset(backend: Any) -> None:
    await backend.aset("text", TEXT)


urlpatterns = [path("product/", _product)]


class Site:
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
