"""Applications with a route for each strategy. The header `User` names the caller."""

import os
from pathlib import Path

from limits.strategies import STRATEGIES

import shmcache.ratelimit  # noqa: F401

LIMIT = 40
OPTIONS = {"storage_uri": "shm://", "storage_options": {"timeout": 60}}


def with_flask():
    from flask import Flask, request
    from flask_limiter import Limiter

    apps = {}
    for name in STRATEGIES:
        app = apps[f"/{name}"] = Flask(__name__)
        app.add_url_rule(f"/{name}", name, lambda: "")
        limit = {"strategy": name, "default_limits": [f"{LIMIT}/day"], "headers_enabled": True}
        Limiter(lambda: request.headers["User"], app=app, **limit, **OPTIONS)
    return lambda environ, start: apps[environ["PATH_INFO"]](environ, start)


def with_slowapi():
    from slowapi import Limiter
    from starlette.applications import Starlette
    from starlette.responses import Response
    from starlette.routing import Route

    async def page(request):
        return Response()

    routes = []
    for name in STRATEGIES:
        limiter = Limiter(lambda request: request.headers["User"], strategy=name, **OPTIONS)
        routes.append(Route(f"/{name}", limiter.limit(f"{LIMIT}/day")(page)))
    post_worker_init(None)
    return Starlette(routes=routes)


def post_worker_init(worker):
    """gunicorn's hook."""
    Path(f"ready.{os.getpid()}").touch()
