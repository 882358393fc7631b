"""Clients start a server: once, apart from themselves, and again when it is gone."""

import asyncio
import contextlib
import os
import random
import signal
import subprocess
import sys
import sysconfig
import time
import venv
from concurrent.futures import ThreadPoolExecutor
from fractions import Fraction
from pathlib import Path

import pytest
import redis

import shmcache
from shmcache.cli.common.connection import start_process
from shmcache.cli.status import as_text, describe
from shmcache.client.routing import launcher
from shmcache.errors import DataError, InstanceNotFound, LayoutMismatch, NoSpace, StartFailed
from shmcache.protocol.shm.directory import Directory
from shmcache.protocol.shm.presence import count_clients, is_running
from shmcache.server import stop
from shmcache.server.supervisor.auto_start.background import memory_bytes
from tests.support.instance import role_of, running_instance, wait_until
from tests.support.owners import root_or_skip
from tests.support.signals import suspend
from tests.support.tiers import scaled

MB = 1 << 20
HALF = Fraction(1, 2)
"""It needs pickle."""


def server_pid(name):
    return Directory.open(name).snapshot().supervisor_pid


def children(pid):
    return [int(word) for word in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]


def roles(name):
    return sorted(map(role_of, children(server_pid(name))))


def objects(name):
    return list(Path("/dev/shm").glob(f"shmcache.{name}.*"))


def kill(name):
    os.kill(server_pid(name), signal.SIGKILL)
    wait_until(lambda: not is_running(name), 30)


def script(text, *arguments, **options):
    command = [sys.executable, "-W", "error", "-c", f"import os, sys, time, shmcache\n{text}", *map(str, arguments)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=100, check=False, **options)
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout


CROWD = """
connect, (gate, opener) = shmcache.connect, os.pipe()
for _ in range(int(sys.argv[2])):
    if not os.fork():
        os.close(opener)
        os.read(gate, 1)
        client = connect(sys.argv[1], start=True, timeout=60)
        os.write(1, b"%d %d\\n" % (client.incr("n"), client.attachment.snapshot.supervisor_pid))
        os._exit(0)
os.close(opener)
assert not any([os.wait()[1] for _ in range(int(sys.argv[2]))])
"""


@pytest.mark.slow
@pytest.mark.parametrize("count", [20, pytest.param(200, marks=pytest.mark.long)])
def test_processes_at_once_start_one_server(name, url, count):
    audit = 'sys.addaudithook(lambda event, _: event == "os.posix_spawn" and os.write(1, b"start\\n"))'
    lines = script(audit + CROWD, url, count).splitlines()
    assert sorted(lines) == sorted(["start", *(f"{n + 1} {server_pid(name)}" for n in range(count))])


@pytest.mark.slow
def test_server_is_small_and_apart_from_its_starter(name, url, tmp_path):
    """The script's pipes end with it, and it has no child and no warning. Other processes start on demand."""
    program = """
shmcache.Cache(sys.argv[1], start=True).set("k", 1)
try:
    os.wait()
except ChildProcessError:
    print(os.getpid())
"""
    with (tmp_path / "held").open("w") as held:
        starter = int(script(program, url, pass_fds=[held.fileno()]))
    pid = server_pid(name)
    for path in Path(f"/proc/{pid}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            assert path.readlink() != tmp_path / "held"
    assert os.getsid(pid) != os.getsid(0)
    assert os.readlink(f"/proc/{pid}/cwd") == "/"
    assert roles(name) == ["worker"]
    with shmcache.connect(url) as client, client.pubsub(ignore_subscribe_messages=True) as subscriber:
        text = as_text(describe(name, time.time()))
        assert f'-c" (pid {starter})' in text
        assert "clients 1 process(es); stops 10 min after the last one" in text
        subscriber.subscribe("news")
        assert client.publish("news", "x") == 1
        assert client.save()
        assert roles(name) == ["hub", "keeper", "worker"]
        assert client.attachment.is_private()


@pytest.mark.slow
@pytest.mark.timeout(120)
def test_next_call_replaces_a_killed_or_stopped_server(name, url):
    """It does not wait for its timeout. Data, privacy and the count of clients outlast a kill."""
    with shmcache.Cache(url, start=True, timeout=500) as cache, shmcache.Cache(url) as reader:
        cache.set("k", HALF)
        assert reader.get("k") == HALF
        kill(name)
        assert cache.incr("n") == 1
        assert (reader.get("k"), reader.get("n")) == (HALF, 1)
        stop(name)
        assert not objects(name)
        cache.set("other", HALF)
        assert (cache.get("k"), reader.get("other")) == (None, HALF)
        assert count_clients(name) == 1
    assert count_clients(name) == 0


@pytest.mark.slow
def test_event_loop_runs_during_a_start(name, url):
    async def main():
        async with shmcache.aio.Cache(url, start=True) as cache:
            for expected in (1, 2):
                call, turns = asyncio.create_task(cache.incr("n")), 0
                while not call.done():
                    turns += Path(f"/dev/shm/shmcache.{name}.start").exists()
                    await asyncio.sleep(0)
                assert call.result() == expected
                assert turns > 10
                kill(name)

    asyncio.run(main())


@pytest.mark.slow
def test_idle_end_saves_and_frees(name, url, monkeypatch, tmp_path):
    """A relative data folder is the starter's. Its data stay private until replication begins, and never are again."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("SHMCACHE_DATA_DIR", "data")
    monkeypatch.setenv("SHMCACHE_IDLE_TIMEOUT", "500")
    with shmcache.Cache(url, start=True, timeout=30) as cache:
        cache.set("k", HALF)
        time.sleep(1.3)
        assert cache.client.attachment.directory.snapshot().state == "serving"
        cache.close()
        wait_until(lambda: not objects(name), 60)
        assert (tmp_path / "data/private").exists()
        assert cache.get("k") == HALF
        start_process(name, "relay", 60)
        assert cache.get("k") is None
        stop(name)
        assert cache.client.exists("k")
        with pytest.raises(DataError, match="pickle"):
            cache.set("k", HALF)


@pytest.mark.slow
def test_failed_start_tells_everybody_why(url, monkeypatch):
    monkeypatch.setenv("SHMCACHE_POLICY", "none")
    with pytest.raises(StartFailed, match="SHMCACHE_POLICY") as raised:
        shmcache.Cache(url, start=True).get("k")
    log = Path(raised.value.log)
    assert "SHMCACHE_POLICY" in log.read_text()
    log.unlink()
    with pytest.raises(StartFailed, match="SHMCACHE_POLICY"):
        shmcache.Cache(url, start=True).get_many(["a", "b"])
    assert not log.exists(), "a second server was started"
    monkeypatch.delenv("SHMCACHE_POLICY")
    with shmcache.connect(url, start=True, timeout=30) as client:
        assert client.eval("return redis.call('PUBLISH', 'c', 'm')", 0) == 0


@pytest.mark.parametrize(("body", "reason"), [("echo No module >&2", "No module"), ("exit 1", "3 times without a message")])
def test_interpreter_that_cannot_serve(url, monkeypatch, tmp_path, body, reason):
    python = tmp_path / "python"
    python.write_text(f"#!/bin/sh\n{body}\n")
    python.chmod(0o700)
    monkeypatch.setattr(sys, "executable", str(python))
    with pytest.raises(StartFailed, match=reason):
        shmcache.connect(url, start=True)


def test_address_starts_nothing(name, url, monkeypatch):
    monkeypatch.setenv("SHMCACHE_URL", name)
    for given in (url, None):
        with pytest.raises(InstanceNotFound, match=name):
            shmcache.Cache(given, when_down="raise").get("k")
    assert not objects(name)


@pytest.mark.parametrize("part", ["start", "directory", "0.data"])
def test_object_of_another_user_is_refused(name, url, part):
    root_or_skip("chown")
    path = Path(f"/dev/shm/shmcache.{name}.{part}")
    path.touch()
    os.chown(path, 4321, -1)
    with pytest.raises(StartFailed, match="belongs to user 4321"):
        shmcache.connect(url, start=True)


def test_sizes():
    assert memory_bytes(64_000 * MB, 32_000 * MB) == 1024 * MB
    assert memory_bytes(512 * MB, 32_000 * MB) == 64 * MB
    assert memory_bytes(64_000 * MB, 64 * MB) == 30 * MB
    with pytest.raises(NoSpace, match=r"6 MB free.*--shm-size"):
        memory_bytes(64_000 * MB, 6 * MB)


@pytest.mark.slow
def test_served_data_are_kept_and_lose_privacy_for_good(name, url):
    with running_instance(name=name, listen=",", ephemeral=False) as instance, shmcache.connect(url) as client:
        client.set("k", 1)
        first = client.attachment
        instance.stop()
        with pytest.raises(StartFailed, match="--purge"):
            shmcache.connect(url, start=True)
        assert first.is_private()
        instance.start(listen="tcp://127.0.0.1:0")
        assert not first.is_private()
        instance.stop()
        instance.start(listen=",")
        assert client.incr("k") == 2
        assert not client.attachment.is_private()


@pytest.mark.slow
@pytest.mark.parametrize("is_overtaken", [False, True])
def test_server_without_names_ends(name, url, is_overtaken):
    """It leaves a successor alone, and its clients go there."""
    with shmcache.Cache(url, start=True) as cache:
        cache.set("k", 1)
        pid = server_pid(name)
        suspend(pid)
        try:
            for path in objects(name):
                path.unlink()
            if is_overtaken:
                script('shmcache.connect(sys.argv[1], start=True).set("k", 2)', url)
        finally:
            os.kill(pid, signal.SIGCONT)
        wait_until(lambda: not role_of(pid), 30)
        assert cache.get("k") == (2 if is_overtaken else None)
        assert cache.incr("n") == 1


@pytest.mark.slow
def test_server_of_another_layout(name, url):
    def change_layout():
        with open(f"/dev/shm/shmcache.{name}.directory", "r+b") as file:
            os.pwrite(file.fileno(), b"\x63", 8)

    with shmcache.connect(url, start=True):
        pid = server_pid(name)
        change_layout()
        with pytest.raises(LayoutMismatch, match=f"shmcache stop {name}"):
            shmcache.connect(url, start=True)
    with shmcache.connect(url, start=True):
        second = server_pid(name)
        change_layout()
        assert stop(name) == second != pid


@pytest.mark.slow
@pytest.mark.parametrize("way", ["redis", "tcp", "visits", "daemon"])
def test_each_kind_of_client_keeps_it_alive(way):
    with running_instance(resp="127.0.0.1:0", idle_timeout="3s") as instance:
        if way == "daemon":
            program = "c = shmcache.connect(sys.argv[1]); os.fork() and os._exit(0); os.closerange(3, 999); time.sleep(6)"
            script(program, instance.url)
        elif way == "visits":
            for _ in range(12):
                shmcache.connect(instance.url).close()
                time.sleep(0.5)
        else:
            with redis.Redis("127.0.0.1", instance.resp_port) if way == "redis" else shmcache.connect(instance.tcp) as client:
                client.ping()
                time.sleep(6)
        assert instance.snapshot().state == "serving"
        assert instance.process.wait(60) == 0


@pytest.mark.slow
def test_waiters_and_subscribers_outlast_a_kill(name, url):
    with shmcache.connect(url, start=True, timeout=500) as client, ThreadPoolExecutor(1) as pool:
        client.execute_command("LEASE", "k", "first", 400_000)
        waiter = pool.submit(client.execute_command, "LEASE", "k", "second", 1_000, "WAIT", 400_000)
        time.sleep(0.3)
        os.kill(server_pid(name), signal.SIGKILL)
        assert waiter.result(40)
        with client.pubsub(ignore_subscribe_messages=True) as subscriber:
            subscriber.subscribe("news")
            kill(name)

            def hears():
                client.publish("news", "x")
                return (subscriber.get_message(timeout=0.2) or {}).get("data") == b"x"

            wait_until(hears, 40)


def holders_of_start(name):
    found = set()
    for pid in filter(str.isdecimal, os.listdir("/proc")):
        with contextlib.suppress(OSError):
            if any(os.readlink(f"/proc/{pid}/fd/{fd}") == f"/dev/shm/shmcache.{name}.start" for fd in (2, 3)):
                found.add(int(pid))
    return found


@pytest.mark.slow
@pytest.mark.timeout(300)
@pytest.mark.parametrize("victim", ["starter", "server"])
def test_kill_at_each_step_of_a_start(name, url, victim):
    parts = "start", "directory", "private", "0.data", "0.log"
    # Once the directory exists, the server no longer depends on its starter.
    for part in scaled(parts[:2], parts) if victim == "starter" else parts:
        with subprocess.Popen([sys.executable, "-c", f"import shmcache; shmcache.connect({url!r}, start=True)"]) as starter:
            servers = wait_until(lambda: holders_of_start(name) - {starter.pid}, 30) if victim == "server" else ()
            while not Path(f"/dev/shm/shmcache.{name}.{part}").exists() and starter.poll() is None:
                time.sleep(0.0005)
            for pid in holders_of_start(name) - {starter.pid} if servers else [starter.pid]:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            assert sorted(script(CROWD, url, 5).splitlines()) == [f"{n + 1} {server_pid(name)}" for n in range(5)]
        assert victim == "starter" or starter.returncode == 0
        with shmcache.connect(url) as client:
            assert client.attachment.is_private()
        stop(name)


@pytest.mark.slow
@pytest.mark.timeout(300)
def test_clients_come_around_the_idle_end(name, url, monkeypatch):
    monkeypatch.setenv("SHMCACHE_IDLE_TIMEOUT", "1")
    chance, servers, rounds = random.Random(1), set(), scaled(4, 8)
    for _ in range(rounds):
        with shmcache.connect(url, start=True) as client:
            assert client.incr("n") == 1
            servers.add(server_pid(name))
            directory = client.attachment.directory
        while directory.snapshot().state == "serving":
            time.sleep(0.001)
        time.sleep(chance.choice([0, 0.005, 0.02, 0.1]))
    assert len(servers) == rounds


def test_the_server_finds_the_package_where_its_starter_did(monkeypatch):
    """The package's own directory would not do, and its modules would shadow `limits` and `redis`."""
    monkeypatch.delenv("PYTHONPATH", raising=False)
    monkeypatch.setattr("site.getsitepackages", list)
    monkeypatch.setattr("sys.path", [])
    assert Path(launcher._environment()["PYTHONPATH"], "shmcache/__init__.py").samefile(shmcache.__file__)


@pytest.mark.slow
def test_the_server_finds_dependencies_where_its_starter_did(url, tmp_path):
    """An empty environment gets shmcache and its dependencies from two additions to `sys.path`."""
    venv.create(tmp_path / "empty", symlinks=True)
    package = Path(shmcache.__file__).parent
    (tmp_path / "own").mkdir()
    (tmp_path / "own/shmcache").symlink_to(package)
    program = f"import sys; sys.path += sys.argv[1:]; import shmcache; shmcache.connect({url!r}, start=True).set('a', 1)"
    directories = tmp_path / "own", sysconfig.get_path("platlib")
    subprocess.run([tmp_path / "empty/bin/python", "-P", "-c", program, *directories], check=True)
    with shmcache.connect(url) as client:
        assert client.get("a") == b"1"
