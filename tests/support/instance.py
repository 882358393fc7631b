"""A real instance for a test: real processes, real shared memory, gone afterwards."""

import contextlib
import os
import re
import select
import signal
import subprocess
import sys
import tempfile
import time
import uuid
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

from shmcache._engine import Busy
from shmcache.protocol.shm.directory import Directory, DirectorySnapshot
from tests.support import preloaded
from tests.support.ports import free_port

START_S_MAX = 60.0
"""A start takes a second or two; this is for machines on which much else runs."""
STOP_S_MAX = 40.0


class CheckFailed(AssertionError):
    """A checker has found wrong data or a panic. The test is never retried."""


class WaitTimeout(AssertionError):
    """A condition has not become true in time."""


def wait_until(condition: Callable[[], Any], seconds: float = 30.0, what: str = "condition", *, pause_s_max: float = 0.05) -> Any:
    """Poll until `condition` is true and return what it returned; a WaitTimeout when the time is over."""
    until = time.monotonic() + seconds
    while True:
        found = condition()
        if found:
            return found
        if (left := until - time.monotonic()) <= 0:
            raise WaitTimeout(f"{what}: not within {seconds} s")
        # A long wait polls less often, which leaves the cores to the processes that it waits for.
        time.sleep(min(0.005 + (seconds - left) / 20, pause_s_max))


def read_patiently(read: Callable[..., Any], *arguments: Any) -> Any:
    """A lock-free reader raises Busy while the worker waits for a core in the middle of a change."""
    for _ in range(100):
        with contextlib.suppress(Busy):
            return read(*arguments)
        time.sleep(0.02)
    return read(*arguments)


class RunningInstance:
    """One server process tree. `options` are those of shmcache.config, by name.

    `prefix`: words before the server's command (they must `exec` it); `environment`: added to the server's.
    """

    def __init__(
        self,
        folder: Path,
        options: dict[str, Any],
        *,
        prefix: Sequence[str] = (),
        environment: dict[str, str] | None = None,
    ) -> None:
        self.prefix = list(prefix)
        self.environment = dict(environment or {})
        self.name: str = options["name"]
        self.folder = folder
        self.options = options
        self.ready_line = ""
        self.process: subprocess.Popen[str] | None = None

    def start(self, **changes: Any) -> "RunningInstance":
        """Start the server (again) and wait for its ready line; `changes` to the options stay."""
        assert self.process is None
        self.options |= changes
        self.ready_line = ""
        self.process = self.launch(**self.options)
        assert self.process.stdout is not None
        if is_in_time := select.select([self.process.stdout], [], [], START_S_MAX)[0]:
            self.ready_line = self.process.stdout.readline().strip()
        if "ready" not in self.ready_line:
            # Its stacks go to the log: faulthandler answers SIGABRT.
            self.process.send_signal(signal.SIGABRT)
            self.process.wait(STOP_S_MAX)
            self._forget()
            raise (AssertionError if is_in_time else WaitTimeout)(f"the server did not become ready; its log:\n{self.log()}")
        listen = [endpoint for endpoint in self.snapshot().router_endpoints if endpoint.startswith("tcp:")]
        if listen:
            # A restart listens at the same ports again.
            self.options["listen"] = ",".join(listen)
        return self

    def launch(self, **options: Any) -> "subprocess.Popen[str]":
        """The bare server process, not waited for."""
        words = [f"--{name.replace('_', '-')}={value}" for name, value in options.items()]
        environment = {name: value for name, value in os.environ.items() if not name.startswith("SHMCACHE_")}
        environment["PYTHONFAULTHANDLER"] = "1"
        # Where data go if a test asks for a snapshot.
        environment["XDG_STATE_HOME"] = str(self.folder)
        environment |= self.environment
        with open(self.folder / "log", "ab") as log:
            return preloaded.Popen(
                [*self.prefix, sys.executable, "-P", "-m", "shmcache.server", *words],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
                env=environment,
            )

    @property
    def pid(self) -> int:
        """The supervisor's."""
        assert self.process is not None
        return self.process.pid

    @property
    def url(self) -> str:
        """For clients on the host."""
        return f"shm://{self.name}"

    @property
    def tcp(self) -> str:
        """Endpoint of the router, tcp://127.0.0.1:PORT."""
        return next(endpoint for endpoint in self.snapshot().router_endpoints if endpoint.startswith("tcp:"))

    @property
    def resp_port(self) -> int:
        """Port of the Redis protocol on 127.0.0.1."""
        found = re.search(r"RESP at \S+:(\d+),", self.ready_line)
        assert found is not None, "started without `resp`"
        return int(found[1])

    def snapshot(self) -> DirectorySnapshot:
        return Directory.open(self.name).snapshot()

    def worker_pid(self, shard: int = 0) -> int:
        return self.snapshot().shards[shard].owner_pid

    def router_pid(self) -> int:
        """Pid of the router; 0 while it is being started."""
        return self.child_pid("router")

    def child_pid(self, role: str) -> int:
        """Pid of the (first) process of a role, such as `relay`; 0 while it is being started."""
        return next(iter(self.pids_of(role)), 0)

    def pids_of(self, role: str) -> list[int]:
        """Pids of all living processes of a role."""
        return [pid for pid in self.child_pids() if role_of(pid) == role]

    def hub_pid(self) -> int:
        """Pid of the hub; 0 while it is being started."""
        return self.snapshot().hub_pid

    def child_pids(self) -> list[int]:
        """Living children of the supervisor."""
        children = Path(f"/proc/{self.pid}/task/{self.pid}/children").read_text()
        return [int(pid) for pid in children.split()]

    def kill_worker(self, shard: int = 0) -> int:
        """`kill -9` a shard's worker; returns the generation it had."""
        record = self.snapshot().shards[shard]
        os.kill(record.owner_pid, signal.SIGKILL)
        return record.generation

    def wait_healed(self, shard: int, generation: int, seconds: float = 30.0) -> DirectorySnapshot:
        """Wait until a later generation of the shard serves."""

        def healed() -> DirectorySnapshot | None:
            snapshot = self.snapshot()
            record = snapshot.shards[shard]
            return snapshot if record.state == "serving" and record.generation > generation else None

        found = wait_until(healed, seconds, f"shard {shard} heals")
        assert isinstance(found, DirectorySnapshot)
        return found

    def stop(self, number: signal.Signals = signal.SIGTERM) -> int:
        """Clean stop; returns the exit code."""
        assert self.process is not None
        self.process.send_signal(number)
        code = self.process.wait(STOP_S_MAX)
        self._forget()
        return code

    def kill(self) -> None:
        """`kill -9` the supervisor."""
        assert self.process is not None
        self.process.kill()
        self.process.wait()
        self._forget()

    def log(self) -> str:
        """What all its processes have logged."""
        path = self.folder / "log"
        return path.read_text() if path.exists() else ""

    def _forget(self) -> None:
        assert self.process is not None
        assert self.process.stdout is not None
        self.process.stdout.close()
        self.process = None


def role_of(pid: int) -> str:
    """`relay`, `worker`, ... of an instance's process, as its title says; empty if it has none (yet)."""
    try:
        title = Path(f"/proc/{pid}/cmdline").read_bytes()
    except OSError:
        return ""
    found = re.match(rb"shmcache \S+: (\w+)", title)
    return found[1].decode() if found else ""


def remove_objects(name: str) -> None:
    """Remove what an instance left in /dev/shm."""
    for path in Path("/dev/shm").glob(f"shmcache.{name}.*"):
        path.unlink(missing_ok=True)


@contextlib.contextmanager
def instance_folder(
    *, prefix: Sequence[str] = (), environment: dict[str, str] | None = None, **config: Any
) -> Iterator[RunningInstance]:
    """An instance that is not started yet: unique name, free port, small memory, ephemeral; `config`
    overrides.
    """
    with tempfile.TemporaryDirectory(prefix="shmc-") as folder:
        options: dict[str, Any] = {
            "name": f"t{uuid.uuid4().hex[:10]}",
            "workers": 1,
            "memory": "64MB",
            "log_size": "4MB",
            "listen": f"tcp://127.0.0.1:{free_port()}",
            "ephemeral": True,
            "pin": False,
            "channels": False,
            "runtime_dir": folder,
            "log_level": "debug",
            "log_format": "json",
        }
        if "listen" not in config and config.keys() & {"resp_password", "resp_password_file", "resp_acl_file"}:
            # The address above would need keys.
            options["curve"] = "off"
        instance = RunningInstance(Path(folder), options | config, prefix=prefix, environment=environment)
        try:
            yield instance
        finally:
            if instance.process is not None:
                try:
                    instance.stop()
                except subprocess.TimeoutExpired:
                    instance.kill()
            remove_objects(instance.name)
            # The supervisor replaces a worker that panics, so its clients may notice nothing, or only a timeout.
            if panic := re.search(r"panicked at .*\n.*", instance.log()):
                raise CheckFailed(panic[0])


@contextlib.contextmanager
def running_instance(**config: Any) -> Iterator[RunningInstance]:
    """An instance that serves; stopped and removed at the end. If the test fails, its log is printed."""
    with instance_folder(**config) as instance:
        try:
            yield instance.start()
        except BaseException:
            print(instance.log())
            raise
