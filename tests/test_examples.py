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
from tests.support.instance import START_S_MAX, STOP_S_MAX, remove_objects, running_instance, wait_until
from tests.support.markdown import code_blocks, code_in, named_files, shell_lines
from tests.support.ports import free_port
from tests.support.programs import program_or_skip
from tests.support.real_redis import real_redis
from tests.support.words import environment

ROOT = Path(__file__).resolve().parents[1]
PAGES = [ROOT / "README.md", ROOT / "docs/tutorial.md", *sorted((ROOT / "docs/guides").glob("*.md"))]
PAGES.remove(ROOT / "docs/guides/fastapi.md")  # test_fastapi_guide.py runs it
WITH_ADAPTERS = ROOT / "docs/guides/local-reads.md"
"""tests/library/test_adapters.py runs its shell lines and its other languages."""
WITH_CELERY = ROOT / "docs/guides/django-celery.md"
"""Its Python blocks are the files of a project."""
WITH_TRANSCRIPTS = [page for page in PAGES if code_in(page, "console")]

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
    languages = ("python", "sh", "console", *(("c", "php", "go") if page == WITH_ADAPTERS else ()))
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


@pytest.mark.slow
@pytest.mark.parametrize("page", [one for one in PAGES if one != WITH_CELERY], ids=lambda page: page.stem)
def test_examples_of_a_page_run_as_one_program(page, instance, tmp_path, request):
    program = code_in(page, "python")
    assert program or page in WITH_TRANSCRIPTS, "each guide has an example"
    program = re.sub(r"shm://\w+", instance.url, program)
    program = program.replace('"shm://"', repr(instance.url))
    program = re.sub(r"tcp://[\d.]+:\d+", instance.tcp, program)
    program = program.replace("port=6379", f"port={instance.resp_port}")
    if goes_back := '"old-host", 6379' in program:
        old = request.getfixturevalue("old_redis")
        program = program.replace('"old-host", 6379', f'"127.0.0.1", {old.port}')
        program = program.replace("port=6380", f"port={instance.resp_port}")
    (tmp_path / "example.py").write_text(with_output_checks(program))
    with shmcache.connect(instance.url) as client:
        client.flushall()
        if goes_back:
            client.mset({f"key{n}": n for n in range(1000)})
            client.expire("key7", 3600)
    variables = os.environ | {"SHMCACHE_URL": instance.url, "XDG_CACHE_HOME": str(tmp_path)}
    if page.stem == "views":
        # Unlike a reader's auto-started instance, this one is not private.
        variables["SHMCACHE_PICKLE_KEY"] = uuid.uuid4().hex
    command = [sys.executable, "-W", "error::UserWarning", "example.py"]
    done = subprocess.run(command, cwd=tmp_path, env=variables, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, "")
    if goes_back:
        assert (old.client.dbsize(), old.client.get("key7"), old.client.ttl("key8")) == (1000, b"7", -1)
        assert 0 < old.client.ttl("key7") <= 3600


class Host:
    """A reader's host and clone in a temporary directory, with its own instance names and ports."""

    def __init__(self, root: Path, cleanup: contextlib.ExitStack) -> None:
        self.root, self._cleanup = root, cleanup
        self.name, self.port = f"t{uuid.uuid4().hex[:10]}", free_port()
        self._names = {"main": self.name, "copy": f"t{uuid.uuid4().hex[:10]}"}
        self._router_port = free_port()
        for name in self._names.values():
            cleanup.callback(remove_objects, name)
        for directory in (".venv/bin", "scripts", "etc/shmcache"):
            (root / directory).mkdir(parents=True)
        shutil.copy(ROOT / "scripts/serve", root / "scripts")
        # scripts/test has run the real one.
        self._script("scripts/setup", "true")
        self._script(".venv/bin/shmcache", f"exec '{sys.executable}' -m shmcache.cli \"$@\"")
        self._script(".venv/bin/python", f"exec '{sys.executable}' \"$@\"")
        self._script(".venv/bin/celery", f"exec '{sys.executable}' -m celery \"$@\"")
        self.variables = environment(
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

    def with_own_names(self, text: str) -> str:
        return re.sub(r"\b(main|copy)\b", lambda found: self._names[found[0]], text)

    def _private(self, line: str) -> str:
        if line.startswith("redis-cli "):
            program_or_skip("redis-cli")
            # Without -e an error reply exits with 0.
            line = line.replace("redis-cli", f"redis-cli -e -p {self.port}", 1)
        line = re.sub(r"--resp (0\.0\.0\.0:)?\d+", f"--resp 127.0.0.1:{self.port}", line)
        line = re.sub(r"redis://old-host:6379", lambda _: self._old_redis, line)
        line = re.sub(r"--memory \w+", "--memory 64MB", line)
        line = line.replace("tcp://127.0.0.1:7400", f"tcp://127.0.0.1:{self._router_port}")
        line = self.with_own_names(line)
        line = re.sub(r"(?<=[ =])/(?=\w)", f"{self.root}/", line)
        assert set(re.findall(r"([\w.-]+):\d", line)) <= {"127.0.0.1"}, f"not a private address: {line}"
        return line

    def run(self, line: str) -> str:
        """Returns what the command has printed. It must exit with 0.

        A server, a Celery worker or `--follow` keeps running, as in a second terminal.
        """
        options = {"cwd": self.root, "env": self.variables, "text": True, "stdout": subprocess.PIPE}
        line = self._private(line)
        if not re.search(r"(shmcache |scripts/)serve\b|--follow|^celery ", line):
            typed = "secret\n" if "--askpass" in line else "yes\n" if "--cutover" in line else ""
            command = ["bash", "-eo", "pipefail", "-c", line]
            done = subprocess.run(command, input=typed, stderr=subprocess.STDOUT, check=False, **options)
            assert done.returncode == 0, (line, done.stdout)
            return done.stdout
        if "--follow" in line:
            line += " 2>&1"
        server = subprocess.Popen(["bash", "-c", f"exec env {line}"], **options)
        self._cleanup.enter_context(server)
        self._cleanup.callback(server.kill)
        self._cleanup.callback(server.wait, STOP_S_MAX)
        self._cleanup.callback(server.terminate)
        if not line.startswith("celery "):
            assert select.select([server.stdout], [], [], START_S_MAX)[0], line
            assert re.search("is ready|^(waiting|copying|following):", server.stdout.readline()), line
        return ""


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
    "page",
    [one for one in PAGES if shell_lines(one) and one not in (WITH_ADAPTERS, WITH_CELERY, *WITH_TRANSCRIPTS)],
    ids=lambda page: page.stem,
)
def test_shell_examples_of_a_page_run_in_order(page, host):
    for line in shell_lines(page):
        if line not in EXEMPT:
            host.run(line)
    OUTCOMES[page.stem](host)


def is_shown_as(output: str, shown: str) -> bool:
    """`...` matches any text, and the widths of columns do not count."""
    parts = (re.escape(" ".join(part.split())) for part in shown.split("..."))
    return re.fullmatch(".*".join(parts), " ".join(output.split())) is not None


@pytest.mark.slow
@pytest.mark.parametrize("page", WITH_TRANSCRIPTS, ids=lambda page: page.stem)
def test_commands_print_what_their_transcripts_show(page, host):
    """The page's `sh` blocks start its servers."""
    host.variables["SHMCACHE_WORKERS"] = "2"
    for block in code_blocks(page):
        if block.language == "sh":
            host.run(block.text.strip())
        elif block.language == "console":
            before, *steps = re.split(r"^\$ ", block.text, flags=re.MULTILINE)
            assert not before
            for step in steps:
                line, _, shown = step.partition("\n")
                output = host.run(line)
                assert is_shown_as(output, host.with_own_names(shown)), (line, output)


@pytest.fixture
def celery_project(host: Host) -> Host:
    for name, text in named_files(WITH_CELERY).items():
        (host.root / name).write_text(host.with_own_names(text).replace(":6379", f":{host.port}"))
    return host


FILL_THE_CACHE = """
from django.core.cache import cache
from tasks import build_report

for number in range(10):
    build_report.delay(number)
for number in range(2000):
    cache.set(f"page:{number}", bytes(50_000))
cache.clear()
"""


@pytest.mark.slow
def test_celery_s_jobs_outlast_a_full_cache_and_have_one_hash_tag(celery_project):
    host = celery_project
    serve, worker, _ = shell_lines(WITH_CELERY)
    host.variables["SHMCACHE_WORKERS"] = "2"
    host.run(serve)
    (host.root / "fill.py").write_text(FILL_THE_CACHE)
    host.run("python fill.py")
    with redis.Redis("127.0.0.1", host.port) as client:
        assert client.info("stats")["evicted_keys"] > 0
        assert client.llen("{celery}celery") == 10
        host.run(f"{worker} --concurrency 1")
        wait_until(lambda: len(client.keys("django:*report:*")) == 10, START_S_MAX, "the jobs")
        assert [key for key in client.scan_iter() if not key.startswith((b"django:", b"{celery}"))] == []


@pytest.mark.slow
def test_the_tests_of_the_celery_guide_pass_without_a_server(celery_project):
    assert "2 passed" in celery_project.run(shell_lines(WITH_CELERY)[-1])
