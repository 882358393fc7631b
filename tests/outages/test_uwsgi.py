"""`Cache` under uWSGI, which forks without Python's handlers."""

import contextlib
import os
import subprocess
import sys
import time
import urllib.parse
import urllib.request
from pathlib import Path

import pytest

import shmcache
from tests.support.instance import running_instance, wait_until
from tests.support.ports import free_port

pytestmark = pytest.mark.slow


@contextlib.contextmanager
def uwsgi(url, timeout_s):
    """Yields a function that evaluates an expression in a request."""
    address = f"127.0.0.1:{free_port()}"
    command = [Path(sys.prefix, "bin/pyuwsgi"), "--master", "--die-on-term", "--http-socket", address]
    command += ["--wsgi-file", Path(__file__).with_name("uwsgi_app.py")]

    def request(expression):
        with contextlib.suppress(OSError):
            target = f"http://{address}/{urllib.parse.quote(expression)}"
            with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(
                target, timeout=30
            ) as reply:
                return reply.read().decode()

    with subprocess.Popen(command, env=os.environ | {"URL": url, "TIMEOUT_S": str(timeout_s)}) as process:
        try:
            assert wait_until(lambda: request("hooked, threads_at_fork")) == "([], 1)"
            yield request
        finally:
            process.terminate()


@pytest.mark.alone
@pytest.mark.parametrize("way", ["url", "tcp"])
def test_the_first_call_after_a_second_finds_the_server_and_repairs(instance, way):
    calls = ["cache.incr('counter')", "limiter.hit(LIMIT)"]
    with uwsgi(getattr(instance, way), 0.5) as request, shmcache.Cache(instance.url) as other:
        other.set_many({"dropped": "old", "touched": "kept"}, ttl=600)
        assert [request(call) for call in calls] == ["1", "True"]
        instance.kill()
        outcomes = ["None"] if way == "url" else ["Unavailable", "OutcomeUnknown", "CacheTimeout"]
        assert request("cache.set('dropped', 'new')") in outcomes
        assert request("cache.touch('touched', 900)") == "False"
        assert [request(call) for call in calls] == ["Unavailable", "StorageError"]
        instance.start()
        time.sleep(1.5)
        assert [request(call) for call in calls] == ["2", "True"]
        assert other.client.mget("dropped", "touched") == [None, b"kept"]


@pytest.mark.parametrize("way", ["url", "tcp"])
def test_locks_are_renewed_and_refreshes_end(way):
    with running_instance() as instance, uwsgi(getattr(instance, way), 30) as request:
        assert request("hold(3)") == "kept"
        compute = "cache.get_or_compute('key', lambda: slow({}), ttl=0.1, stale=600, background=True)"
        assert request(compute.format(1)) == "1"
        time.sleep(0.15)
        assert request(compute.format(2)) == "1"
        wait_until(lambda: request(compute.format(2)) == "2")
