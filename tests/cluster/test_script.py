"""`scripts/cluster`, in a copy of the clone whose `scripts/setup` does nothing."""

import contextlib
import os
import re
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import psutil
import pytest
import redis

import shmcache
from shmcache.protocol.wire.membership import name_of
from tests.support.instance import remove_objects, wait_until
from tests.support.ports import free_port
from tests.support.programs import program_or_skip
from tests.support.replica_set import SETTLE_S, memory_of
from tests.support.tiers import scaled
from tests.support.words import environment
from tests.support.words import shmcache as run_shmcache

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

ROOT = Path(__file__).resolve().parents[2]


def write_program(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"#!/bin/sh\n{text}\n")
    path.chmod(0o755)


class Clone:
    def __init__(self, root, temporary):
        self.root, self.name, self.output = root, f"t{uuid.uuid4().hex[:10]}", root / "output"
        write_program(root / "scripts/setup", "true")
        write_program(root / ".venv/bin/python", f"exec '{sys.executable}' \"$@\"")
        # The script does not pass ETCD_ variables on.
        write_program(root / "programs/etcd", f"exec '{shutil.which('etcd')}' --unsafe-no-fsync \"$@\"")
        for name in ("cluster", "local_cluster.py"):
            shutil.copy(ROOT / "scripts" / name, root / "scripts")
        while (ports := [free_port() for _ in range(14)]) != list(range(ports[0], ports[0] + 14)):
            pass
        self.port, self.temporary = ports[0], temporary

    @contextlib.contextmanager
    def run(self, *words, **variables):
        command = ["scripts/cluster", "--name", self.name, "--port", str(self.port), *words]
        variables.setdefault("PATH", f"{self.root / 'programs'}:{os.environ['PATH']}")
        variables = environment(TMPDIR=str(self.temporary), **variables)
        with (
            open(self.output, "w") as output,
            subprocess.Popen(command, cwd=self.root, env=variables, stdout=output, stderr=output) as script,
        ):
            try:
                yield script
            finally:
                script.terminate()
                print(self.output.read_text())

    def failure(self, *words, **variables):
        with self.run(*words, **variables) as script:
            assert script.wait(SETTLE_S) == 1
        return self.output.read_text()

    def printed(self, pattern, count=1):
        """The latest match, once there are so many."""
        return wait_until(lambda: re.findall(pattern, self.output.read_text())[count - 1 :], 120, pattern)[-1]

    def leftovers(self):
        return [*Path("/dev/shm").glob(f"shmcache.{self.name}-*"), *self.temporary.iterdir()]


@pytest.fixture
def clone(tmp_path):
    program_or_skip("etcd")
    # Socket paths must be short.
    temporary = Path("/tmp", f"shmc-{uuid.uuid4().hex[:6]}")
    temporary.mkdir()
    found = Clone(tmp_path, temporary)
    yield found
    shutil.rmtree(temporary)
    remove_objects(f"{found.name}-*")


def greeting_of(master):
    with contextlib.suppress(redis.RedisError):
        return master.get("greeting")
    return None


def has_ended(process):
    with contextlib.suppress(psutil.Error):
        return process.status() == psutil.STATUS_ZOMBIE
    return True


@pytest.mark.parametrize("ending", scaled([signal.SIGTERM], [signal.SIGINT, signal.SIGTERM]))
def test_the_printed_instructions_work_and_nothing_is_left(clone, ending):
    with clone.run("--failover-after", "5s") as script:
        first, pid = clone.printed(r"node (\w) is the primary. To kill it: kill -9 (\d+)\n")
        names = {"shmcache": SimpleNamespace(connect=partial(shmcache.connect, timeout=30)), "redis": redis}
        native = eval(clone.printed(r"any host +(.*)"), names)
        local = eval(clone.printed(r"shared memory +(.*\))"), names)
        with native, local:
            assert native.with_options(ack="standby", ack_timeout=20).set("greeting", "hello")
            wait_until(lambda: local.get("greeting") == b"hello", SETTLE_S)
        processes = psutil.Process(script.pid).children(recursive=True)
        os.kill(int(pid), signal.SIGKILL)
        clone.printed(rf"node [^{first}] is the primary")
        assert int(clone.printed(r"To bring it back: kill -USR1 (\d+)\n")) == script.pid
        with eval(clone.printed(r"Redis clients +(.*)"), names) as master:
            assert wait_until(lambda: greeting_of(master), SETTLE_S, "a master") == b"hello"
        if ending == signal.SIGTERM:
            script.send_signal(signal.SIGUSR1)
            status = shlex.split(clone.printed(r"status +(.*)"))

            def replicas():
                done = subprocess.run(status, cwd=clone.root, capture_output=True, text=True, check=False)
                return len(re.findall(r"^  \w +(?:standby|replica) ", done.stdout, re.MULTILINE))

            wait_until(lambda: replicas() == 2, SETTLE_S, "the node is back")
            processes += psutil.Process(script.pid).children(recursive=True)
        script.send_signal(ending)
        assert script.wait(SETTLE_S) == 0
    wait_until(lambda: all(map(has_ended, processes)), SETTLE_S, "all processes have ended")
    assert not clone.leftovers()


def succeeds(*words):
    return run_shmcache(*words).returncode == 0


def becomes_ready(name):
    """Each probe is a process, which competes with the starting node for the cores."""
    time.sleep(1)
    return succeeds("cluster", "probe", "ready", "--name", name)


def test_a_redis_client_writes_through_the_maintenance(clone):
    """As in the manual: one node at a time, the primary last."""
    acknowledged, done = [], threading.Event()

    def write(master):
        while not done.wait(scaled(0.02, 0.005)):
            # After an error, the same member is sent again.
            with contextlib.suppress(redis.ConnectionError, redis.ReadOnlyError):
                master.sadd("members", len(acknowledged))
                acknowledged.append(len(acknowledged))

    def await_writes(writing):
        goal = len(acknowledged) + scaled(50, 150)
        wait_until(lambda: len(acknowledged) >= goal or (writing.done() and writing.result()), SETTLE_S)

    with clone.run("--failover-after", "20s") as script, ThreadPoolExecutor(1) as pool:
        primary = clone.printed(r"node (\w) is the primary")
        standby = name_of(memory_of(SimpleNamespace(name=f"{clone.name}-{primary}")).state.standby)
        order = sorted("abc", key=lambda node: (node == primary, node == standby))
        with eval(clone.printed(r"Redis clients +(.*)"), {"redis": redis}) as master:
            writing = pool.submit(write, master)
            try:
                for node in scaled(order[1:], order):
                    await_writes(writing)
                    name = f"{clone.name}-{node}"
                    assert succeeds("stop", name)
                    clone.printed(f"node {node} has ended")
                    script.send_signal(signal.SIGUSR1)
                    wait_until(partial(becomes_ready, name), SETTLE_S)
                clone.printed(rf"node [^{primary}] is the primary")
                await_writes(writing)
            finally:
                done.set()
            writing.result()
            assert sorted(map(int, master.smembers("members"))) == acknowledged


@pytest.mark.parametrize("has_spare", scaled([True], [True, False]))
def test_the_instructions_for_several_sets_work(clone, has_spare):
    keys = {f"key:{number}": b"%d" % number for number in range(20)}

    def output_of(label):
        command = [*shlex.split(clone.printed(rf"{label} +(.*)")), "--timeout=20"]
        return subprocess.check_output(command, cwd=clone.root, text=True)

    sets = ("--spare-sets", "1") if has_spare else ("--sets", "2")
    with clone.run(*sets, "--failover-after", "20s") as script:
        clone.printed(r"node s1\w is the primary of s1")
        names = {"shmcache": SimpleNamespace(connect=partial(shmcache.connect, timeout=30)), "redis": redis}
        assert f"{16384 if has_spare else 8192} slots" in output_of("status")
        with eval(clone.printed(r"any host +(.*)"), names) as native:
            native.mset(keys)
            with eval(clone.printed(r"Redis clients +(.*)"), names) as cluster:
                assert {key: cluster.get(key) for key in keys} == keys
            if has_spare:
                for label, text in (("grow", "slots: s0 8192, s1 8192"), ("shrink", "set s1 is removed")):
                    assert text in output_of(label)
                    assert native.mget(list(keys)) == list(keys.values())
        assert "primary of set s0, epoch" in output_of("planned change")
        script.send_signal(signal.SIGINT)
        assert script.wait(SETTLE_S) == 0
    assert not clone.leftovers()


def test_an_existing_instance_is_left_alone(clone):
    kept = Path(f"/dev/shm/shmcache.{clone.name}-b.cluster")
    kept.touch(0o600)
    assert "give another --name" in clone.failure()
    assert clone.leftovers() == [kept]


def test_a_failed_start_names_its_cause_and_leaves_nothing(clone):
    with socket.create_server(("127.0.0.1", clone.port + 4)):
        assert f"port {clone.port + 4}: Address already in use" in clone.failure()
    assert "this script sets --listen" in clone.failure("--listen", "tcp://127.0.0.1:0")
    assert "memory: expected a size" in clone.failure("--memory", "much")
    programs = clone.root / "bin"
    programs.mkdir()
    for name in ("bash", "dirname"):
        (programs / name).symlink_to(shutil.which(name))
    assert "could not get etcd" in clone.failure(PATH=str(programs))
    assert not clone.leftovers()
