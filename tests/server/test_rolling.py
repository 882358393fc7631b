"""Rolling restarts: every process of a real instance is replaced while clients on the host and through the router work; and when it is refused."""

import contextlib
import itertools
import json
import os
import re
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace

import pytest
import redis

import shmcache
from shmcache.errors import ConfigError
from shmcache.limits import RESTART_STEP_S_MAX
from shmcache.protocol.wire.supervisor_requests import ask_supervisor
from shmcache.server.supervisor.restarting.roll import Rolling
from tests.chaos.accounts import check_contents
from tests.chaos.crowd import Crowd
from tests.support import preloaded
from tests.support.instance import RunningInstance, running_instance, wait_until
from tests.support.signals import suspend
from tests.support.tiers import scaled

ROOT = Path(__file__).resolve().parents[2]


def restart(instance: RunningInstance, *words: str) -> "subprocess.CompletedProcess[str]":
    """The command, to its end."""
    command = [sys.executable, "-m", "shmcache.cli", "restart", instance.name, *words]
    return preloaded.run(command, cwd=ROOT, capture_output=True, text=True, timeout=120)


@pytest.fixture
def whole(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[RunningInstance]:
    """An instance with two workers, a router and every other kind of process, or those of `needs`."""
    others = {
        "relay": {"relay_listen": "tcp://127.0.0.1:0"},
        "hub": {"channels": True},
        "keeper": {"data_dir": str(tmp_path), "aof": "everysec"},
        "gateway": {"resp": "127.0.0.1:0"},
        "metrics": {"metrics": "0"},
    }
    roles = scaled(getattr(request, "param", others), others)
    options = {name: value for role in roles for name, value in others[role].items()}
    with running_instance(workers=2, memory="256MB", policy="noeviction", ephemeral=False, **options) as instance:
        yield instance


def needs(*roles: str) -> pytest.MarkDecorator:
    """Without `--long`, `whole` has only these further processes: each successor costs an interpreter's start."""
    return pytest.mark.parametrize("whole", [roles], indirect=True, ids=["+".join(roles) or "plain"])


@pytest.mark.slow
def test_under_load(whole: RunningInstance) -> None:
    """Every process is another one after it. Clients on the host and remote ones see no wrong value, no count that is off, no refusal.

    What must not be sent twice (counters, transactions) may end as unknown when its sender sleeps in the middle of sending to a process that
    ends just then: on a machine with more processes than cores that happens, once in tens of thousands of writes.
    """
    with Crowd(whole, writers=scaled(2, 3), readers=scaled(1, 2)) as crowd:
        crowd.wait_busy()
        for _ in range(scaled(1, 2)):
            before = set(whole.child_pids())
            done = restart(whole, "--rolling", "--json")
            assert done.returncode == 0, done.stderr
            found = json.loads(done.stdout)
            assert [step["role"] for step in found["steps"]] == ["worker 0", "worker 1", "router", "relay", "hub", "keeper", "gateway 0", "metrics"]
            assert {step["stage"] for step in found["steps"]} == {"done"}
            after = set(whole.child_pids())
            assert len(after) == len(before) == 8
            assert not after & before
        crowd.check_alive()
        counted = crowd.stop()
        log = crowd.log()
        check_contents(whole, crowd)
    print(counted)
    assert counted["refused"] == 0, log
    assert counted["unknown"] <= 2, log
    assert counted["acknowledged"] > 100


@pytest.mark.slow
@needs()
def test_counters_of_remote_clients(whole: RunningInstance) -> None:
    """What must not be sent twice goes through workers and router that are replaced, by several clients at once, and counts once each."""
    stop = threading.Event()
    counts: dict[str, int] = {}
    errors: list[Exception] = []
    processes = len(whole.child_pids())

    def count(url: str, key: str) -> None:
        longest, n = 0.0, 0
        with shmcache.connect(url, timeout=5) as client:
            while not stop.is_set():
                began = time.monotonic()
                try:
                    n += 1
                    assert client.incr(key) == n
                except Exception as error:
                    errors.append(error)
                    return
                longest = max(longest, time.monotonic() - began)
        counts[key] = n
        counts[f"{key} longest ms"] = int(longest * 1000)

    threads = [threading.Thread(target=count, args=(url, f"n{n}")) for n, url in enumerate([whole.url, whole.tcp] * 3)]
    for thread in threads:
        thread.start()
    time.sleep(0.3)
    done = restart(whole, "--rolling")
    stop.set()
    for thread in threads:
        thread.join()
    print(done.stdout, counts)
    assert done.returncode == 0, done.stderr
    assert f"[1/{processes}] worker 0: ready after" in done.stdout
    assert "instance" in done.stdout.splitlines()[-1]
    assert not errors
    with shmcache.connect(whole.url) as client:
        assert [int(client.get(f"n{n}") or 0) for n in range(6)] == [counts[f"n{n}"] for n in range(6)]


@pytest.mark.slow
@needs("keeper")
def test_the_log_goes_on(whole: RunningInstance) -> None:
    """The keeper's successor goes on where it was: everything is on the disk afterwards, without a snapshot."""
    with shmcache.connect(whole.url) as client:
        client.set("before", 1)
        assert restart(whole, "--rolling").returncode == 0
        client.set("after", 1)
    whole.stop()
    for path in Path("/dev/shm").glob(f"shmcache.{whole.name}.*"):
        path.unlink()
    whole.start()
    assert "read from the append-only file" in whole.ready_line
    with shmcache.connect(whole.url) as client:
        assert client.mget(["before", "after"]) == [b"1", b"1"]


@pytest.mark.slow
@pytest.mark.alone
@needs("hub")
def test_refused_when_not_whole(whole: RunningInstance) -> None:
    """With a process missing, or another rolling restart under way, it is refused with the reason, and nothing is ended."""
    folder = whole.folder
    pid = whole.child_pid("hub")
    suspend(pid)
    assert not ask_supervisor(folder, whole.name, "restart", timeout=60)["is_over"]
    done = restart(whole, "--rolling")
    assert done.returncode != 0
    assert "in progress" in done.stderr
    os.kill(pid, signal.SIGCONT)
    wait_until(lambda: ask_supervisor(folder, whole.name, "restarting")["is_over"], 60, "over")
    workers = [whole.worker_pid(shard) for shard in range(2)]
    # Its successor is there within some 20 ms. So the supervisor hears of both at once, first of the death.
    suspend(whole.pid)
    os.kill(whole.child_pid("router"), signal.SIGKILL)
    with ThreadPoolExecutor(1) as pool:
        asked = pool.submit(ask_supervisor, folder, whole.name, "restart")
        time.sleep(0.2)
        os.kill(whole.pid, signal.SIGCONT)
        with pytest.raises(ConfigError, match="not ready: router"):
            asked.result(10)
    assert workers == [whole.worker_pid(shard) for shard in range(2)]


def private_bytes(pid: int) -> int:
    found = re.search(r"Private_Dirty: +(\d+) kB", Path(f"/proc/{pid}/smaps_rollup").read_text())
    assert found is not None
    return int(found[1]) << 10


def roll(instance: RunningInstance) -> None:
    ask_supervisor(instance.folder, instance.name, "restart", timeout=60)
    wait_until(lambda: ask_supervisor(instance.folder, instance.name, "restarting", timeout=60)["is_over"], 120)


@pytest.mark.slow
def test_new_workers_share_memory_as_after_a_start() -> None:
    """In interpreters of their own they take more than twice as much."""
    with running_instance(workers=2) as instance:
        old = {pid: private_bytes(pid) for pid in instance.pids_of("worker")}
        roll(instance)
        new = {pid: private_bytes(pid) for pid in instance.pids_of("worker")}
        assert len(new.keys() - old.keys()) == 2
        assert sum(new.values()) < 1.5 * sum(old.values())


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["os._exit(1)", "os.fork = lambda fork=os.fork: setattr(os, 'fork', None) or fork()"])
def test_workers_that_were_not_forked_start_by_themselves(tmp_path: Path, fault: str) -> None:
    """The forking process fails at once, as in a release that lacks it, or after its first fork."""
    (tmp_path / "sitecustomize.py").write_text(f"import os, sys\nif 'shmcache.server.prefork' in sys.orig_argv: {fault}")
    with running_instance(workers=2, environment={"PYTHONPATH": str(tmp_path)}) as instance:
        old = instance.child_pids()
        roll(instance)
        assert len(instance.child_pids()) == len(set(instance.child_pids()) - set(old)) == len(old)
        assert "child died" not in instance.log()


@pytest.mark.slow
def test_needs_the_word(whole: RunningInstance) -> None:
    done = restart(whole)
    assert done.returncode != 0
    assert "--rolling" in done.stderr
    assert "Traceback" not in done.stderr


class _Child(SimpleNamespace):
    """A child as far as `Rolling` looks at one."""


def test_gives_up_on_a_successor_that_does_not_serve() -> None:
    """The next is not touched then. One that does not end in time is killed."""
    children = [_Child(role=f"worker {n}", pid=n + 1, ready=True) for n in range(2)]
    ended: list[tuple[str, bool]] = []
    now = [0.0]
    rolling = Rolling([(child, 5.0) for child in children], lambda: children, lambda child, force: ended.append((child.role, force)), lambda: now[0])
    rolling.step()
    now[0] = 6.0
    rolling.step()
    assert ended == [("worker 0", False), ("worker 0", True)]
    assert rolling.expects(children[0])
    assert not rolling.expects(children[1])
    children[0].pid, children[0].ready = 0, False
    rolling.step()
    children[0].pid = 9
    now[0] = RESTART_STEP_S_MAX + 7
    rolling.step()
    assert rolling.is_over
    assert "worker 0" in rolling.error
    assert [step["stage"] for step in rolling.status()["steps"]] == ["starting", "waiting"]
    assert len(ended) == 2


@pytest.mark.slow
def test_a_worker_does_without_what_takes_long_to_import() -> None:
    """In a rolling restart its successor begins in an interpreter of its own, and clients wait for it."""
    program = "import sys, shmcache.server.worker.process; sys.exit('pydantic' in sys.modules)"
    assert subprocess.run([sys.executable, "-P", "-c", program], check=False).returncode == 0


@pytest.mark.slow
def test_blocked_redis_clients_lose_no_element() -> None:
    with running_instance(workers=2, resp="127.0.0.1:0") as instance, shmcache.connect(instance.url, timeout=30) as client:
        port, taken, done = instance.resp_port, [], threading.Event()

        def consume() -> None:
            with redis.Redis(port=port) as own:
                while not done.is_set():
                    with contextlib.suppress(redis.ConnectionError):
                        taken.extend((own.blpop(["a", "b"], 0.5) or [])[1:])

        with ThreadPoolExecutor(5) as pool:
            consumers = [pool.submit(consume) for _ in range(4)]
            rolled = pool.submit(lambda: (wait_until(lambda: taken), [roll(instance) for _ in range(scaled(1, 2))]))
            try:
                for last in itertools.takewhile(lambda _: not rolled.done(), itertools.count()):
                    client.rpush("ab"[last % 2], last)
                    time.sleep(0.001)
            finally:
                done.set()
        for future in (rolled, *consumers):
            future.result()
        assert sorted(map(int, taken + client.lrange("a", 0, -1) + client.lrange("b", 0, -1))) == list(range(last + 1))
