"""Signals that reach more than the supervisor, or more than once, as from systemd, `timeout` and terminals: what was acknowledged is on the disk."""

import contextlib
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

import shmcache
from shmcache.errors import ShmcacheError
from shmcache.server.common import exit_codes
from tests.persistence.calls import begin_cold
from tests.support.instance import RunningInstance, instance_folder, running_instance, wait_until

TERM, INT, HUP = signal.SIGTERM, signal.SIGINT, signal.SIGHUP


@pytest.fixture(autouse=True)
def _hangups_are_heard() -> Iterator[None]:
    """What `nohup` has begun ignores them, and so would the server."""
    before = signal.signal(HUP, signal.SIG_DFL)
    yield
    signal.signal(HUP, before)


def children_first(instance: RunningInstance) -> None:
    for pid in [*instance.child_pids(), instance.pid]:
        os.kill(pid, TERM)


def supervisor_first(instance: RunningInstance) -> None:
    for pid in [instance.pid, *instance.child_pids()]:
        # The supervisor may have ended this child already.
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, TERM)


def twice(instance: RunningInstance) -> None:
    """`timeout` signals its child, then the whole group."""
    os.kill(instance.pid, TERM)
    wait_until(lambda: instance.snapshot().state == "stopping", what="stopping")
    supervisor_first(instance)


def terminal_closed(instance: RunningInstance) -> None:
    for pid in [*instance.child_pids(), instance.pid]:
        os.kill(pid, HUP)


def interrupted(instance: RunningInstance) -> None:
    for pid in [*instance.child_pids(), instance.pid]:
        os.kill(pid, INT)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("aof", "signals"),
    [("everysec", children_first), ("everysec", supervisor_first), pytest.param("no", twice, marks=pytest.mark.alone), ("always", children_first), ("no", terminal_closed), ("everysec", interrupted)],
)
def test_all_processes_hear_the_signal(aof: str, signals: Callable[[RunningInstance], None], tmp_path: Path) -> None:
    """Workers and keeper go on until the supervisor tells them to end, in its order: a cold start has every acknowledged write."""
    with running_instance(workers=2, data_dir=str(tmp_path), aof=aof, ephemeral=False, resp="127.0.0.1:0") as instance:
        written, is_signalled = 0, threading.Event()

        def write() -> None:
            nonlocal written
            with shmcache.connect(instance.url, timeout=1) as client:
                while True:
                    try:
                        client.set(f"key{written}", "x")
                        written += 1
                    except ShmcacheError as error:
                        # Before the signal, a timeout means a slow fsync.
                        if is_signalled.is_set():
                            return
                        print(repr(error))

        writer = threading.Thread(target=write)
        writer.start()
        try:
            wait_until(lambda: written > 500, 90, "writes")
        finally:
            is_signalled.set()
        assert instance.process is not None
        signals(instance)
        assert instance.process.wait(30) == exit_codes.STOPPED
        writer.join()
        instance._forget()
        assert "child died" not in instance.log()
        begin_cold(instance)
        with shmcache.connect(instance.url) as client:
            missing = [n for n in range(written) if client.get(f"key{n}") is None]
        assert not missing, f"{len(missing)} of {written}, from {missing[0]}"


def test_a_signal_to_one_process_alone_ends_nothing() -> None:
    """Processes end when the supervisor says so, or is gone."""
    with running_instance(resp="127.0.0.1:0") as instance:
        children = instance.child_pids()
        for pid in children:
            os.kill(pid, TERM)
            os.kill(pid, INT)
        with shmcache.connect(instance.url) as client:
            client.set("k", "v")
        assert instance.child_pids() == children


SIGNALLED = """
import runpy, signal, sys
from shmcache.protocol.shm.directory import DirectoryWriter
create = DirectoryWriter.create
DirectoryWriter.create = lambda *words, **named: (create(*words, **named), signal.raise_signal(%d))[0]
sys.argv[1:] = [word for word in sys.argv if word.startswith("--")]
runpy.run_module("shmcache.server", run_name="__main__")
"""


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_stop_just_as_the_name_is_taken(number: int) -> None:
    with instance_folder(prefix=[sys.executable, "-c", SIGNALLED % number]) as instance:
        process = instance.launch(**instance.options)
        process.communicate(timeout=60)
        assert (process.returncode, instance.log()) == (exit_codes.STOPPED, "shmcache: stopped during start-up\n")
        assert not list(Path("/dev/shm").glob(f"shmcache.{instance.name}.*"))


def test_stop_while_a_dataclass_is_made(tmp_path: Path) -> None:
    """It leaves no mark that changes the exit code."""
    (tmp_path / "stopped.py").write_text("""
import signal
from shmcache.server.supervisor.early_stop import interrupt_at_signals
interrupt_at_signals()
try:
    exec("signal.raise_signal(signal.SIGTERM)")
except KeyboardInterrupt:
    raise SystemExit(7)
""")
    assert subprocess.run([sys.executable, "-m", "stopped"], cwd=tmp_path).returncode == 7


def test_stop_during_the_start(tmp_path: Path) -> None:
    """While it waits for a file that does not come, say: an ordered end, and nothing is left."""
    os.mkfifo(tmp_path / "users")
    with instance_folder(resp="127.0.0.1:0", resp_acl_file=str(tmp_path / "users")) as instance:
        process = instance.launch(**instance.options)
        directory = Path(f"/dev/shm/shmcache.{instance.name}.directory")
        wait_until(directory.exists, 30, "it starts")
        process.terminate()
        process.communicate(timeout=30)
        assert process.returncode == exit_codes.STOPPED
        assert "stopped during start-up" in instance.log()
        assert "Traceback" not in instance.log()
        assert not directory.exists()
