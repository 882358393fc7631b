"""Every example of the README, the tutorial and the guides runs.

Only names, addresses, paths and sizes change: an example must not reach an instance, a port or a file of the
user who runs the tests. `test_documented_commands.py` checks the operations pages.
"""

import contextlib
import functools
import os
import re
import select
import shutil
import subprocess
import sys
import tempfile
import uuid
from collections.abc import Iterator
from pathlib import Path

import pytest
import redis

import shmcache
from tests.support.instance import START_S_MAX, STOP_S_MAX, remove_objects, running_instance
from tests.support.markdown import code_blocks, code_in, shell_lines
from tests.support.ports import free_port
from tests.support.programs import program_or_skip
from tests.support.real_redis import real_redis
from tests.support.words import environment

ROOT = Path(__file__).resolve().parents[1]
PAGES = [ROOT / "README.md", ROOT / "docs/tutorial.md", *sorted((ROOT / "docs/guides").glob("*.md"))]
PAGES.remove(ROOT / "docs/guides/fastapi.md")  # test_fastapi_guide.py runs it
WITH_ADAPTERS = ROOT / "docs/guides/local-reads.md"
"""tests/library/test_adapters.py runs its shell lines and its other languages."""

EXEMPT = {
    "pip install .": "tests/packaging/test_distributions.py::test_pip_installs_all_of_a_clone",
    "scripts/test": "scripts/test",
}
"""Commands that cannot run here -> the test that covers them. `scripts/test` is how CI runs this file."""

PRINTS = """
import contextlib as _contextlib, io as _io

@_contextlib.contextmanager
def _prints(expected):
    with _contextlib.redirect_stdout(_io.StringIO()) as output:
        yield
    assert output.getvalue().strip() == expected, output.getvalue()
"""


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.stem)
def test_each_code_block_has_a_language_that_is_run(page):
    languages = ("python", "sh", *(("c", "php", "go") if page == WITH_ADAPTERS else ()))
    assert not [block for block in code_blocks(page) if block.language not in languages]


def test_exemptions_are_in_use_and_name_what_covers_them():
    assert EXEMPT.keys() <= {line for page in PAGES for line in shell_lines(page)}
    for cover in EXEMPT.values():
        file, _, test = cover.partition("::")
        text = (ROOT / file).read_text()
        assert not test or f"def {test}(" in text


@pytest.fixture(scope="module")
def instance():
    with running_instance(workers=2, memory="128MB", resp="127.0.0.1:0", channels=True) as running:
        yield running


@pytest.fixture
def old_redis(redis_server_program):
    with real_redis(redis_server_program) as server:
        yield server


def with_output_checks(program: str) -> str:
    """Turns the comments `# prints: TEXT` and `# ... prints nothing` into assertions."""
    shown = re.compile(r"^( *)(\S.*?) +# .*\bprints(?:: (.*)| nothing)$", re.MULTILINE)
    program = shown.sub(lambda found: f"{found[1]}with _prints({found[3] or ''!r}): {found[2]}", program)
    assert not re.search(r"#.*\bprints\b", program), "shown output must have one of the two forms"
    return PRINTS + program


@pytest.mark.slow_after_first
@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.stem)
def test_examples_of_a_page_run_as_one_program(page, instance, tmp_path, request):
    program = code_in(page, "python")
    assert program, "each guide has an example"
    program = re.sub(r"shm://\w+", instance.url, program)
    program = re.sub(r"tcp://[\d.]+:\d+", instance.tcp, program)
    program = program.replace("port=6379", f"port={instance.resp_port}")
    if '"old-host", 6379' in program:
        old = request.getfixturevalue("old_redis")
        program = program.replace('"old-host", 6379', f'"127.0.0.1", {old.port}')
        program = program.replace("port=6380", f"port={instance.resp_port}")
    (tmp_path / "example.py").write_text(with_output_checks(program))
    with shmcache.connect(instance.url) as client:
        client.flushall()
    variables = os.environ | {"SHMCACHE_URL": instance.url, "XDG_CACHE_HOME": str(tmp_path)}
    command = [sys.executable, "-W", "error::UserWarning", "example.py"]
    done = subprocess.run(command, cwd=tmp_path, env=variables, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, "")


class Host:
    """A reader's host and clone in a temporary directory, with one instance name and one Redis port."""

    def __init__(self, root: Path, cleanup: contextlib.ExitStack) -> None:
        self.root, self._cleanup = root, cleanup
        self.name, self.port = f"t{uuid.uuid4().hex[:10]}", free_port()
        cleanup.callback(remove_objects, self.name)
        for directory in (".venv/bin", "scripts", "etc/shmcache"):
            (root / directory).mkdir(parents=True)
        shutil.copy(ROOT / "scripts/serve", root / "scripts")
        # scripts/test has run the real one.
        self._script("scripts/setup", "true")
        self._script(".venv/bin/shmcache", f"exec '{sys.executable}' -m shmcache.cli \"$@\"")
        self._variables = environment(
            PATH=f"{root}/.venv/bin:{os.environ['PATH']}",
            SHMCACHE_NAME=self.name,
            SHMCACHE_URL=f"shm://{self.name}",
            SHMCACHE_WORKERS="1",
            SHMCACHE_RUNTIME_DIR=str(root),
            XDG_STATE_HOME=str(root),
        )

    def _script(self, path: str, line: str) -> None:
        (self.root / path).write_text(f"#!/bin/sh\n{line}\n")
        (self.root / path).chmod(0o755)

    @functools.cached_property
    def _old_redis(self) -> str:
        words = ("--dir", str(self.root), "--repl-diskless-sync-delay", "0")
        source = self._cleanup.enter_context(real_redis(program_or_skip("redis-server"), *words))
        source.client.set("from-redis", "copied", ex=3600)
        return f"redis://127.0.0.1:{source.port}"

    def _private(self, line: str) -> str:
        if line.startswith("redis-cli "):
            program_or_skip("redis-cli")
            # Without -e an error reply exits with 0.
            line = line.replace("redis-cli", f"redis-cli -e -p {self.port}", 1)
        line = re.sub(r"--resp (0\.0\.0\.0:)?\d+", f"--resp 127.0.0.1:{self.port}", line)
        line = re.sub(r"redis://old-host:6379", lambda _: self._old_redis, line)
        line = re.sub(r"--memory \w+", "--memory 64MB", line)
        line = re.sub(r"\bmain\b", self.name, line)
        line = re.sub(r"(?<=[ =])/(?=\w)", f"{self.root}/", line)
        assert set(re.findall(r"([\w.-]+):\d", line)) <= {"127.0.0.1"}, f"not a private address: {line}"
        return line

    def run(self, line: str) -> None:
        """A server or `--follow` keeps running, as in a second terminal. Other commands must exit with 0."""
        options = {"cwd": self.root, "env": self._variables, "text": True}
        line = self._private(line)
        if not re.search(r"(shmcache |scripts/)serve\b|--follow", line):
            typed = "secret\n" if "--askpass" in line else "yes\n" if "--cutover" in line else ""
            command = ["bash", "-eo", "pipefail", "-c", line]
            done = subprocess.run(command, input=typed, capture_output=True, check=False, **options)
            assert done.returncode == 0, (line, done.stdout, done.stderr)
            return
        if "--follow" in line:
            line += " 2>&1"
        server = subprocess.Popen(["bash", "-c", f"exec env {line}"], stdout=subprocess.PIPE, **options)
        self._cleanup.enter_context(server)
        self._cleanup.callback(server.kill)
        self._cleanup.callback(server.wait, STOP_S_MAX)
        self._cleanup.callback(server.terminate)
        assert select.select([server.stdout], [], [], START_S_MAX)[0], line
        assert re.search("is ready|^(waiting|copying|following):", server.stdout.readline()), line


@pytest.fixture
def host() -> Iterator[Host]:
    # A short path, because it holds Unix sockets.
    with tempfile.TemporaryDirectory(prefix="shmc-") as root, contextlib.ExitStack() as cleanup:
        yield Host(Path(root), cleanup)


def redis_clients_are_served(host: Host) -> None:
    with redis.Redis("127.0.0.1", host.port) as client:
        assert client.ping()


def the_data_has_moved(host: Host) -> None:
    with redis.Redis("127.0.0.1", host.port) as client:
        assert client.get("from-redis") == b"copied"
        assert 0 < client.ttl("from-redis") <= 3600


def the_user_is_restricted_and_saved(host: Host) -> None:
    with redis.Redis("127.0.0.1", host.port, username="web", password="another") as client:
        assert client.set("web:1", "allowed")
        with pytest.raises(redis.exceptions.NoPermissionError):
            client.get("other")
    assert "user web on" in (host.root / "etc/shmcache/users.acl").read_text()


OUTCOMES = {
    "README": redis_clients_are_served,
    "migrating-from-redis": the_data_has_moved,
    "redis-clients": the_user_is_restricted_and_saved,
}
"""What each page with shell examples promises."""


@pytest.mark.slow
@pytest.mark.parametrize(
    "page", [one for one in PAGES if shell_lines(one) and one != WITH_ADAPTERS], ids=lambda page: page.stem
)
def test_shell_examples_of_a_page_run_in_order(page, host):
    for line in shell_lines(page):
        if line not in EXEMPT:
            host.run(line)
    OUTCOMES[page.stem](host)
