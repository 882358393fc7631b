"""Every command works on the instance that was named, in whatever way, and on no other."""

import os
import subprocess
import sys
from collections.abc import Callable, Iterator

import pytest

from shmcache.cli.app import run
from tests.support.instance import RunningInstance, running_instance


@pytest.fixture(scope="module")
def instance() -> Iterator[RunningInstance]:
    with running_instance(workers=1, memory="64MB", listen="tcp://127.0.0.1:0") as running:
        yield running


@pytest.fixture
def shmcache(capfdbinary: pytest.CaptureFixture[bytes], monkeypatch: pytest.MonkeyPatch) -> Callable[..., subprocess.CompletedProcess[str]]:
    """The command in this process: a hundred interpreters would take longer than what is tested."""

    def call(*words: str, url: str | None = None) -> subprocess.CompletedProcess[str]:
        monkeypatch.setenv("COLUMNS", "200")
        monkeypatch.setenv("SHMCACHE_URL", url) if url else monkeypatch.delenv("SHMCACHE_URL", raising=False)
        with pytest.raises(SystemExit) as end:
            run(list(words))
        shown, said = capfdbinary.readouterr()
        return subprocess.CompletedProcess(words, int(end.value.code or 0), shown.decode(), said.decode())

    return call


def ways(name: str, *words: str) -> dict[str, tuple[tuple[str, ...], str | None]]:
    """Command lines that all name one instance of this host, and the variable that goes with each."""
    url = f"shm://{name}"
    return {
        "url before": (("--url", url, *words), None),
        "url behind": ((*words, "--url", url), None),
        "short": ((*words, "-u", url), None),
        "name": ((*words, "--name", name), None),
        "variable": (words, url),
        "name beats variable": ((*words, "--name", name), "shm://another"),
    }


LOCAL = [
    ("status",),
    ("stats",),
    ("log",),
    ("snapshot", "list"),
    ("snapshot", "info", "1"),
    ("snapshot", "delete", "1"),
    ("snapshot", "verify"),
    ("snapshot", "export", "-"),
    ("replicas",),
    ("replicate", "tcp://127.0.0.1:1"),
    ("promote",),
    ("demote", "tcp://127.0.0.1:1"),
    ("switchover", "x"),
    ("verify",),
    ("restart", "--rolling"),
    ("stop",),
    ("stop", "--purge"),
]
DATA = [("get", "k"), ("set", "k", "v"), ("del", "k"), ("scan",), ("exec", "PING"), ("publish", "c", "m"), ("subscribe", "c")]


@pytest.mark.slow_after_first
@pytest.mark.parametrize("words", LOCAL + DATA, ids=" ".join)
def test_no_command_falls_back_to_another_instance(shmcache, words: tuple[str, ...]):
    """Each looks for the instance that was named: nothing here has that name, and the answer says so."""
    found = {way: shmcache(*line, url=url) for way, (line, url) in ways("nosuch", *words).items()}
    if words in LOCAL and words != ("snapshot", "verify"):
        found["argument"] = shmcache(*words, "nosuch")
    assert {way: "nosuch" in result.stderr and result.returncode == 2 for way, result in found.items()} == dict.fromkeys(found, True), found


def test_every_way_reaches_the_instance(shmcache, instance: RunningInstance):
    shmcache("set", "k", "v", "--name", instance.name)
    for line, url in ways(instance.name, "get", "k").values():
        assert shmcache(*line, url=url).stdout == "v\n"


def test_purge_counts_what_an_ephemeral_instance_frees_itself(shmcache):
    with running_instance(workers=1) as running:
        shmcache("set", "k", "v" * 2_000_000, "--name", running.name)
        assert shmcache("stop", running.name, "--purge").stdout.endswith("MB freed\n")


def test_two_instances_are_refused(shmcache):
    """Nobody knows which one was meant."""
    result = shmcache("--url", "shm://one", "stop", "two", "--purge")
    assert result.returncode == 1
    assert "specify one instance, not two and shm://one" in result.stderr


def test_commands_of_this_host_refuse_an_address(shmcache):
    result = shmcache("stop", url="tcp://127.0.0.1:1")
    assert result.returncode == 1
    assert "needs an instance on this host" in result.stderr


@pytest.mark.parametrize(
    ("words", "shown"),
    [
        (("set", "counter", "-5"), "OK\n"),
        (("exec", "INCRBY", "counter", "-5"), "(integer) -10\n"),
        (("exec", "SET", "word", "--yes", "--raw"), "OK\n"),
        (("exec", "GET", "word"), '"--yes"\n'),
        (("exec", "RPUSH", "jobs", "--", "x", "--url", "shm://b"), "(integer) 3\n"),
        (("set", "--", "--key", "--value"), "OK\n"),
        (("get", "--", "--key"), "--value\n"),
        (("del", "word", "-1", "jobs"), "2\n"),
    ],
    ids=str,
)
def test_data_may_begin_with_a_dash(shmcache, instance: RunningInstance, words: tuple[str, ...], shown: str):
    """Options are options wherever they stand, `--` ends them, and negative numbers are data."""
    assert shmcache(*words, url=instance.url).stdout == shown


def test_a_mistyped_option_is_no_data(shmcache, instance: RunningInstance):
    result = shmcache("set", "k", "v", "--exx", "5", url=instance.url)
    assert result.returncode == 2
    assert "unknown option --exx" in result.stderr


def test_an_instance_without_replication_says_so_at_once(shmcache, instance: RunningInstance):
    result = shmcache("replicas", instance.name, "--timeout", "50")
    assert result.returncode == 2
    assert "replication is not set up" in result.stderr


AS_ANOTHER = """
import importlib, os, pkgutil, sys
import shmcache.cli, shmcache.client, shmcache.protocol, shmcache.server.supervisor, rich.console, psutil
for package in (shmcache.cli, shmcache.client, shmcache.protocol, shmcache.server, shmcache.server.supervisor):
    for module in pkgutil.iter_modules(package.__path__, package.__name__ + "."):
        if not module.name.endswith("__main__"):
            importlib.import_module(module.name)
import shmcache.cli.doctor.command, shmcache.cli.doctor.facts, shmcache.cli.stats.command
if os.getuid() == 0:
    os.setgroups([]), os.setgid(65534), os.setuid(65534)
for words in ["status", "get k", "stats", "stop --purge", "replicas", "log"]:
    try:
        shmcache.cli.app.run([*words.split(), "--name", sys.argv[1]])
    except SystemExit as end:
        print(words, end.code)
"""


@pytest.mark.slow
def test_an_instance_of_another_user_is_explained(instance: RunningInstance):
    """One sentence says whose it is, and how it is opened to others; nothing happens to it."""
    file = f"/dev/shm/shmcache.{instance.name}.directory"
    mode = os.stat(file).st_mode
    # Who is not root becomes a stranger to this file.
    os.chmod(file, mode if os.getuid() == 0 else 0)
    try:
        result = subprocess.run([sys.executable, "-c", AS_ANOTHER, instance.name], capture_output=True, text=True, timeout=120, check=False)
    finally:
        os.chmod(file, mode)
    assert result.stdout.splitlines() == ["status 2", "get k 2", "stats 2", "stop --purge 2", "replicas 2", "log 2"], result.stderr
    explained = result.stderr.splitlines()
    assert len(explained) == 6
    assert all("belongs to" in line and "--group" in line for line in explained)
    assert instance.snapshot().state == "serving"


def test_the_default_search_names_its_choice_if_others_run(shmcache, instance, monkeypatch):
    monkeypatch.setattr("shmcache.protocol.shm.search.project_instance", lambda _: instance.name)
    commands = {"get which": (1, ""), "set which 1": (0, "OK\n"), "scan -m which": (0, "which\n"), "exec --raw GET which": (0, "1\n"), "del which": (0, "1\n")}
    with running_instance() as other:
        monkeypatch.setattr("shmcache.protocol.shm.directory.listed_instances", lambda: [instance.name, other.name, "stopped"])
        for words, outcome in commands.items():
            done = shmcache(*words.split())
            assert (done.returncode, done.stdout) == outcome
            assert f"using instance '{instance.name}'; also running: {other.name} (" in done.stderr
        assert shmcache("get", "which", "--name", instance.name).stderr == "(nil)\n"
        assert shmcache("get", "which", url=other.url).stderr == "(nil)\n"
    assert shmcache("get", "which").stderr == "(nil)\n"
