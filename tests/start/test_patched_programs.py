"""Programs that change how processes are started can start a server, too."""

import socket
import subprocess
import sys
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import pytest

from shmcache.protocol.shm.presence import is_running
from tests.support.tiers import scaled

GEVENT = "from gevent import monkey; monkey.patch_all(); import gevent"
SLOW = pytest.mark.slow
PROGRAMS = [
    pytest.param(GEVENT, "[job.get() for job in [gevent.spawn(count) for _ in range(3)]]", id="gevent"),
    pytest.param(GEVENT, "[gevent.get_hub().threadpool.apply(count) for _ in range(3)]", id="gevent thread"),
    pytest.param(
        "import eventlet; eventlet.monkey_patch()",
        "list(eventlet.GreenPool().imap(count, range(3)))",
        id="eventlet",
    ),
    pytest.param(
        "import signal; signal.signal(signal.SIGCHLD, signal.SIG_IGN)",
        "[count() for _ in range(3)]",
        id="SIGCHLD ignored",
        marks=SLOW,
    ),
    pytest.param(
        "import os; os.close(0); os.close(1)", "[count() for _ in range(3)]", id="daemon", marks=SLOW
    ),
]
PROGRAM = """
{patch}
import sys, shmcache
cache = shmcache.Cache(sys.argv[1], start=True, when_down="raise", timeout=60)
count = lambda *_: cache.incr("n")
assert sorted({calls}) == [1, 2, 3]
"""
APP = """
import shmcache
cache = shmcache.Cache({url!r}, start=True, when_down="raise", timeout=60)
{first_call}

def app(environ, start_response):
    start_response("200 OK", [])
    return [b"%d" % cache.incr("n")]
"""


@pytest.mark.slow_after_first
@pytest.mark.parametrize(("patch", "calls"), PROGRAMS)
def test_first_call_starts_the_server(name, url, patch, calls):
    command = [sys.executable, "-c", PROGRAM.format(patch=patch, calls=calls), url]
    done = subprocess.run(command, capture_output=True, text=True, timeout=100, check=False)
    assert done.returncode == 0, done.stderr
    assert is_running(name)


@pytest.mark.slow
@pytest.mark.parametrize("preload", scaled([True], [False, True]))
def test_gunicorn_with_gevent_workers(url, tmp_path, preload):
    """With `--preload` the arbiter starts the server; it collects every child that ends."""
    (tmp_path / "app.py").write_text(APP.format(url=url, first_call='cache.get("n")' * preload))
    with socket.create_server(("127.0.0.1", 0)) as listener:
        command = [sys.executable, "-m", "gunicorn", "-k", "gevent", "-w", "2", "--no-control-socket"]
        command += ["-b", f"fd://{listener.fileno()}", *["--preload"] * preload]
        # A worker that is still booting misses the SIGTERM.
        command += ["--graceful-timeout", "1", "app:app"]

        def request(_):
            with urllib.request.urlopen(
                f"http://127.0.0.1:{listener.getsockname()[1]}", timeout=100
            ) as reply:
                return int(reply.read())

        with subprocess.Popen(command, cwd=tmp_path, pass_fds=[listener.fileno()]) as server:
            try:
                with ThreadPoolExecutor(8) as pool:
                    assert sorted(pool.map(request, range(8))) == list(range(1, 9))
            finally:
                server.terminate()
