"""The application of `test_uwsgi.py`. It replies with the value of the expression in the path."""

import os
import threading
import time

import limits
import uwsgi

import shmcache
import shmcache.ratelimit

URL = os.environ["URL"]
cache = shmcache.Cache(URL, timeout=float(os.environ["TIMEOUT_S"]))
storage = shmcache.ratelimit.Storage(URL.replace("tcp", "shm+tcp"), timeout=float(os.environ["TIMEOUT_S"]))
limiter, LIMIT = limits.strategies.FixedWindowRateLimiter(storage), limits.parse("9999/hour")
# uWSGI forks after this, and runs none of Python's fork handlers.
with cache.lock("import"):
    cache.get("import")
threads_at_fork = threading.active_count()
# This is what an import of uwsgidecorators does.
uwsgi.post_fork_hook = (hooked := [1]).clear


def hold(seconds):
    with cache.lock("held", ttl=seconds / 3):
        time.sleep(seconds)
    return "kept"


def slow(value):
    time.sleep(0.05)
    return value


def application(environ, start_response):
    try:
        result = eval(environ["PATH_INFO"][1:])
    except Exception as error:
        result = type(error).__name__
    start_response("200 OK", [])
    return [str(result).encode()]
