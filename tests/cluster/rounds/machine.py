"""One node on a machine of its own: a network namespace, a /dev/shm, a disk and a wall clock."""

import contextlib
import shutil
import signal
from concurrent.futures import ThreadPoolExecutor

import psutil

from shmcache.cli.common.connection import call_process
from shmcache.errors import ShmcacheError
from shmcache.protocol.shm.persistence import PersistenceRegion, Row
from tests.cluster.rounds.sandbox import MountNamespace
from tests.persistence.calls import keeper_call
from tests.support import netns
from tests.support.instance import instance_folder, wait_until
from tests.support.replica_set import SETTLE_S, has_lease, is_alive, memory_of
from tests.support.shifted_clock import ShiftedClock
from tests.support.small_disk import small_disk

CLIENT_PORT, RELAY_PORT, AGENT_PORT, REDIS_PORT = 7400, 7401, 7403, 6379
MEMORY_BYTES, SMALLER_MEMORY_BYTES = 16 << 20, 6 << 20
_NO_SIGNAL = 0
_SAVE_S = 120
"""A snapshot has a low priority, so a busy machine delays it most."""
_SHM_BYTES, _DISK_BYTES = 128 << 20, 256 << 20


class Machine:
    def __init__(self, plan, host, options, stack, *, shifts_clock):
        self.plan, self.name, self.host = plan, plan.name, host
        self.shm, self.disk = (stack.enter_context(small_disk(size)) for size in (_SHM_BYTES, _DISK_BYTES))
        # A node with a clock of its own cannot be forked from the preloaded interpreter.
        self.clock = stack.enter_context(ShiftedClock()) if shifts_clock else None
        mounts = MountNamespace(self.shm.folder)
        self.inside = mounts.inside
        self.node = stack.enter_context(
            instance_folder(
                prefix=["nsenter", f"--net={netns.NAMES / host.namespace}", f"--mount={mounts.path}", "--"],
                environment=self.clock and self.clock.environment,
                node_name=plan.name,
                replica_set=plan.set,
                workers=plan.workers,
                memory=MEMORY_BYTES,
                listen=f"tcp://{host.address}:{CLIENT_PORT}",
                relay_listen=f"tcp://{host.address}:{RELAY_PORT}",
                resp=f"{host.address}:{REDIS_PORT}",
                **options,
            )
        )
        self._archive = self.node.folder / "archive"
        self._archive.mkdir()
        if plan.persistence != "none":
            aof = {"snapshots": "off", "always": "always"}.get(plan.persistence, "everysec")
            self.node.options |= {"data_dir": self.disk.folder / "data", "aof": aof, "snapshot_keep": 2}
        if plan.persistence == "archive":
            self.node.options |= {"archive": self._archive.as_uri(), "archive_keep": 2}
        self._starter, self._start = ThreadPoolExecutor(1), None
        # Its thread is born in the present network namespace, the only one that forks cheaply.
        self._starter.submit(bool)

    def __repr__(self):
        return self.name

    def begin_start(self):
        def start():
            with self.inside():
                self.node.start()

        self._start = self._starter.submit(start)

    def await_start(self):
        """Returns why the latest start has failed, or None."""
        start, self._start = self._start, None
        return start and start.exception()

    @property
    def runs(self):
        return self.node.process is not None and self.node.process.poll() is None

    @property
    def is_starting_or_running(self):
        return self.runs or (self._start is not None and not self._start.done())

    def processes(self, role=""):
        """Of one role; by default all, the supervisor first."""
        found = []
        with contextlib.suppress(psutil.Error):
            if self.runs:
                pids = self.node.pids_of(role) if role else [self.node.pid, *self.node.child_pids()]
                for pid in pids:
                    with contextlib.suppress(psutil.Error):
                        found.append(psutil.Process(pid))
        return found

    def stop(self, *, is_graceful):
        processes = self.processes()
        send(processes[:1] if is_graceful else processes, signal.SIGTERM if is_graceful else signal.SIGKILL)
        self.await_start()
        if self.node.process is not None:
            # The first signal has been sent. A second would force the stop.
            self.node.stop(_NO_SIGNAL)
        wait_until(lambda: not any(map(is_alive, processes)), SETTLE_S, f"the end of {self}")

    def lose(self, what):
        """`what`: as in `Restart.loses`."""
        if what != "nothing":
            _empty(self.shm.folder)
        if what not in ("nothing", "memory"):
            _empty(self.disk.folder)
            self.node.options.pop("restore", None)
        if what == "memory and disk":
            _empty(self._archive)
        if what == "all but the archives":
            self.node.options["restore"] = self._archive.as_uri()

    def persist(self, *, saves, archives=False):
        """Waits until the disk has all data. No client may write meanwhile."""
        with self.inside():
            if self.plan.persistence == "snapshots" or (self.plan.has_aof and saves):
                number = self._save()
            if archives:
                wait_until(
                    lambda: keeper_call(self.node, "status")["archive"]["snapshot"] >= number,
                    SETTLE_S,
                    f"the upload of {self}",
                )
            if self.plan.has_aof:
                shards = call_process(self.node.name, "router", "overview", {}, SETTLE_S)["shards"]
                with contextlib.closing(PersistenceRegion.open(self.node.name)) as region:

                    def saved(shard):
                        """LOGGED begins with the first record after a start or a full sync."""
                        return max(region.row(shard, Row.LOGGED), region.row(shard, Row.DURABLE))

                    wait_until(
                        lambda: all(saved(at) >= one["log_head"] for at, one in shards),
                        SETTLE_S,
                        f"the AOF of {self}",
                    )

    def _save(self):
        wait_until(lambda: not keeper_call(self.node, "status")["making"], _SAVE_S, f"a snapshot of {self}")
        return call_process(self.node.name, "keeper", "save", {}, _SAVE_S)["number"]

    def has_lease(self):
        with contextlib.suppress(ShmcacheError), self.inside():
            return has_lease(self.node)
        return False

    def knows_standby(self):
        """Whether its set has a standby, and no put is about to change that."""
        with contextlib.suppress(ShmcacheError), self.inside():
            memory = memory_of(self.node)
            return memory.state.has_standby and not memory.pending
        return False

    def syncs(self):
        """How many full and partial syncs it has begun. Each deletes data first."""
        return self.node.log().count(" sync started")


def send(processes, number):
    for process in processes:
        with contextlib.suppress(psutil.NoSuchProcess):
            process.send_signal(number)


def _empty(directory):
    """A full file system stays full."""
    for path in directory.iterdir():
        if path.is_dir():
            shutil.rmtree(path)
        elif path.name != "filler":
            path.unlink()
