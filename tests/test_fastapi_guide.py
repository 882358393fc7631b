"""The files and commands of docs/guides/fastapi.md work. Only names, addresses and sizes change."""

import contextlib
import os
import re
import signal
import sqlite3
import subprocess
import sys
import tempfile
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx2
import pytest

import shmcache
from tests.support.instance import START_S_MAX, STOP_S_MAX, remove_objects, wait_until
from tests.support.markdown import named_files, shell_lines
from tests.support.ports import free_port
from tests.support.programs import program_or_skip, skip_for_lack
from tests.support.words import environment

PAGE = Path(__file__).resolve().parents[1] / "docs/guides/fastapi.md"
OWN_DEV_SHM = "unshare --mount --pid --fork --kill-child sh -c 'mount -t tmpfs none /dev/shm && {}'"
"""It keeps the auto-started instance apart from the user's, and ends it."""

pytestmark = pytest.mark.slow


def command(part: str) -> str:
    """The guide's only command line with this text, apart from those that install."""
    (line,) = [line for line in shell_lines(PAGE) if part in line and not line.startswith("pip ")]
    return line


class Project:
    """A reader's directory with the guide's files."""

    def __init__(self, root: Path, cleanup: contextlib.ExitStack) -> None:
        self.root, self._cleanup = root, cleanup
        for name, text in named_files(PAGE).items():
            (root / name).write_text(text)
        self._options: dict[str, Any] = {"cwd": root, "text": True, "stderr": subprocess.STDOUT}
        self._options["env"] = environment(
            PATH=f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            HOME=str(root),
            XDG_STATE_HOME=str(root),
            XDG_RUNTIME_DIR=str(root),
            SHMCACHE_RUNTIME_DIR=str(root),
            GUNICORN_CMD_ARGS="--no-control-socket",
        )

    def run(self, line: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(line, shell=True, stdout=subprocess.PIPE, check=False, **self._options)

    def start(self, line: str, ready: str, stop: int = signal.SIGTERM) -> Path:
        """Runs a server until the test ends. Returns its log once that has the text `ready`."""
        log = self.root / f"{uuid.uuid4().hex}.log"
        with log.open("w") as output:
            server = subprocess.Popen(f"exec env {line}", shell=True, stdout=output, **self._options)
        self._cleanup.enter_context(server)
        self._cleanup.callback(server.kill)
        self._cleanup.callback(server.wait, STOP_S_MAX)
        self._cleanup.callback(server.send_signal, stop)
        wait_until(lambda: ready in log.read_text() or server.poll() is not None, START_S_MAX, line)
        assert server.poll() is None, log.read_text()
        return log

    def serve(self, line: str, port: int) -> str:
        """Starts an instance under a new name, and returns its address."""
        name = f"t{uuid.uuid4().hex[:10]}"
        self._cleanup.callback(remove_objects, name)
        line = line.replace("main", name).replace("1GB", "32MB")
        self.start(line.replace("10.0.0.1:7400", f"127.0.0.1:{port}"), "is ready")
        return f"shm://{name}"

    def browser(self, port: int) -> httpx2.Client:
        client = httpx2.Client(base_url=f"http://127.0.0.1:{port}", timeout=START_S_MAX, trust_env=False)
        client.headers["Connection"] = "close"  # so that any worker may answer
        return self._cleanup.enter_context(client)

    def change_behind_the_cache(self, cents: int) -> None:
        with contextlib.closing(sqlite3.connect(self.root / "shop.db")) as database, database:
            assert database.execute("UPDATE products SET cents = ?", [cents]).rowcount == 1


@pytest.fixture
def project() -> Iterator[Project]:
    # A short path, because it holds Unix sockets.
    with tempfile.TemporaryDirectory(prefix="shmc-") as root, contextlib.ExitStack() as cleanup:
        yield Project(Path(root), cleanup)


def put(site: httpx2.Client, cents: int) -> None:
    site.put("/products/A-7", json={"name": "Mug", "cents": cents}).raise_for_status()


def prices(site: httpx2.Client) -> tuple[int, int]:
    """Of the product, and of the same in the list."""
    product, cheapest = (site.get(path).raise_for_status().json() for path in ("/products/A-7", "/cheapest"))
    return product["cents"], cheapest[0]["cents"]


def test_the_tests_of_the_guide_pass_without_a_server(project: Project) -> None:
    done = project.run(f"SHMCACHE_URL=shm://t{uuid.uuid4().hex[:10]} {command('pytest')}")
    assert done.returncode == 0 and "2 passed" in done.stdout, done.stdout


def test_a_reload_after_an_edit_computes_the_results_again(project: Project) -> None:
    if project.run(OWN_DEV_SHM.format("true")).returncode:
        skip_for_lack("root, for mount and pid namespaces")
    port, ready = free_port(), "Application startup complete"
    log = project.start(OWN_DEV_SHM.format(f"{command('--reload')} --port {port}"), ready, signal.SIGKILL)
    site = project.browser(port)
    put(site, 900)
    assert prices(site) == (900, 900)
    project.change_behind_the_cache(500)

    source = project.root / "shop.py"
    source.write_text(source.read_text().replace(".limit(limit)", ".limit(limit + 1)"))

    def is_reloading() -> bool:
        # The reloader misses a change that comes before its first look at the file.
        return "Reloading" in log.read_text() or bool(source.touch())

    wait_until(is_reloading, START_S_MAX, "the reloader")
    wait_until(lambda: log.read_text().count(ready) > 1, START_S_MAX, "the reload")
    assert prices(site) == (500, 500)


def gunicorn(url: str, port: int, workers: int) -> str:
    line = command("gunicorn").replace("shm://main", url).replace("0.0.0.0:8000", f"127.0.0.1:{port}")
    return line.replace("--workers 4", f"--workers {workers}")


def test_gunicorn_on_a_primary_and_a_replica(project: Project) -> None:
    program_or_skip("openssl")
    assert project.run(command("openssl")).returncode == 0
    port = free_port()
    primary, replica = (project.serve(command(option), port) for option in ("--listen", "--replica-of"))

    without_key = project.run(re.sub(r"SHMCACHE_PICKLE_KEY_FILE=\S+", "", gunicorn(primary, free_port(), 1)))
    assert without_key.returncode and "SHMCACHE_PICKLE_KEY" in without_key.stdout, without_key.stdout

    sites = []
    for url, workers in ((primary, 2), (replica, 1)):
        port = free_port()
        project.start(gunicorn(url, port, workers), "Listening at")
        sites.append(project.browser(port))
    first, second = sites

    def replicate() -> None:
        with shmcache.connect(primary) as client:
            assert client.wait(1, int(START_S_MAX * 1000)) == 1

    assert second.get("/products/unknown").status_code == 404
    put(first, 900)
    assert prices(first) == (900, 900)
    project.change_behind_the_cache(500)
    replicate()
    assert [prices(site) for site in (first, first, first, second)] == [(900, 900)] * 4

    put(second, 700)
    assert prices(second) == (700, 700)
    project.change_behind_the_cache(500)
    assert prices(first) == (700, 700), "the replica's results are stored at the primary"

    put(first, 600)
    replicate()
    assert prices(second) == (600, 600)
