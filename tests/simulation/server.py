"""One run of `shmcache serve` on a simulated host: the real start, loading, keeper and relay."""

import fcntl
import os
from contextlib import ExitStack, closing
from dataclasses import replace

from shmcache import _engine
from shmcache.config import load
from shmcache.persistence.files import OS_FILES
from shmcache.protocol.shm.directory import DirectoryWriter, new_snapshot
from shmcache.protocol.shm.persistence import PersistenceRegion, Word
from shmcache.protocol.shm.replication import ReplicationRegion
from shmcache.replication import events
from shmcache.server.common.shard_regions import open_regions, own
from shmcache.server.relay.process import store_ancestry
from shmcache.server.supervisor.plan import keeper_settings, make_plan, relay_settings, worker_settings
from shmcache.server.supervisor.progress import Steps
from shmcache.server.supervisor.startup_data.data_source import begin_worker, note_saved, sign_off, start_data
from shmcache.server.worker.replication import Replicating
from shmcache.server.worker.restore import begin_restoring, restore_shard
from tests.simulation.data import shard_of
from tests.simulation.instance import LOG_BYTES, NO_DOORS, Instance
from tests.simulation.network import STEP
from tests.support.stepped_keeper import SteppedKeeper
from tests.support.torn_disk import Killed

KEEPER_IDLE_MS = 1_000
STORAGE = {"aof": {"aof": "always"}, "snapshots": {"snapshot_every": "1h"}, "memory": {"data_dir": None}}


class KeeperFiles:
    """The real files, which a killed keeper cannot change."""

    def __init__(self):
        self.is_killed, self._open = False, []

    def __getattr__(self, name):
        def call(*arguments):
            if self.is_killed:
                raise Killed
            result = getattr(OS_FILES, name)(*arguments)
            if name in ("create", "open"):
                self._open.append(result)
            return result

        return call

    def end_process(self):
        self.is_killed = False
        while self._open:
            self._open.pop().close()


class Server(Instance):
    """`name` is the host name in its address. `arguments` are the options of `serve`."""

    role_disk = "works"
    """For the relay's writes of the file `ancestry`. Otherwise it "fails" or "hangs"."""

    def __init__(self, world, name, host, storage, arguments):
        """Raises ShmcacheError if the start is refused."""
        self.host, self.storage, self.arguments = host, storage, arguments
        self.keeper, self.keeper_at, self.keeper_paused_until, self._kept = None, 0, 0, None
        self.start_error, self.is_ready, self.paused_at, self._keys = "", False, 0, (None, None)
        super().__init__(world, name, up_at=world.t)

    def boot(self, _replica_of):
        host, self.skew_ms = self.host, self.host.skew_ms
        self.world.enter(host)
        # The shards load one after another, so none may wait for the others' memory.
        options = {"memory": "16MB", "log_size": LOG_BYTES, "fixed_shares": True, "announce": self.address}
        options |= {"data_dir": str(host.data_dir), "lost_writes_folder": str(host.lost_writes)}
        self.config = config = load(options | STORAGE[self.storage] | self.arguments, environ={})
        self.plan = plan = make_plan(config, {0}, host.path, -1, epoch=1)
        with ExitStack() as held:
            self.directory = DirectoryWriter.create(new_snapshot(plan.instance, plan.workers, 1))
            held.callback(self.directory.close)
            found = start_data(config, plan, self, Steps(self.directory, self))
            host.created_ms = host.created_ms if found.warm else self.unix_ms
            self.owners, self.workers, self.queues = [], [], [None] * plan.workers
            for shard in range(plan.workers):
                self._start_worker(begin_worker(found, worker_settings(config, plan, shard), config), held)
            self.snapshot = self.directory.current
            self.options = replace(relay_settings(config, plan), ancestry=found.ancestry)
            self._held = held.pop_all()

    def _start_worker(self, settings, held):
        """As `server/worker/process.py`."""
        _engine.seed_entropy(self.world.random.getrandbits(63))
        begin_restoring(settings)
        for fd in (fds := open_regions(settings)):
            held.callback(os.close, fd)
        # The lock would last until the garbage collector has freed the mappings.
        held.callback(fcntl.flock, fds[0], fcntl.LOCK_UN)
        self.owners.append(held.enter_context(closing(own(settings, fds, self))))
        owner = self.owner(settings.shard)
        if settings.create and settings.replica_of:
            owner.configure(replica=True)
        restore_shard(owner, settings, self.directory.current.slots, self)
        self.workers.append(Replicating(owner, settings, NO_DOORS, self))
        self.directory.update_shard(settings.shard, state="serving", generation=1, endpoints=("worker",))

    def serve(self):
        """Start the keeper and the relay."""
        if self.storage != "memory":
            self.keeper = SteppedKeeper(keeper_settings(self.config, self.plan), KeeperFiles(), self)
            self._persistence = PersistenceRegion.open(self.plan.instance)
            self.restart_keeper()
        self.region = ReplicationRegion.take(self.plan.instance, self.plan.workers)
        self.run_relay()

    def stop(self):
        """Gracefully."""
        self.world.enter(self.host)
        self.step(events.Stopping(is_drained=False))
        if self.keeper:
            self.directory.update(state="stopping")
            assert self.keeper.stop() == 0
        note_saved(self.config, self.plan)
        sign_off(self.config, self.plan, self)
        self.destroy()

    def destroy(self):
        """Kill all processes."""
        self.world.enter(self.host)
        self.kill_relay()
        self.up_at = float("inf")
        if self.keeper:
            self.keeper.kill()
        self._held.close()

    # --- the processes -------------------------------------------------------------------------------
    def post(self, action, *arguments):
        self.world.enter(self.host)
        super().post(action, *arguments)

    def work(self, shard, queue):
        self.world.enter(self.host)
        super().work(shard, queue)

    def run_relay(self):
        self.world.enter(self.host)
        super().run_relay()

    def log(self, event, **fields):
        super().log(event, **fields)
        # The log names each set.
        if "/aside/" in str(fields.get("path")):
            self.world.oracle.watch_sets(self.host)

    def do_persist(self, data, future):
        if self.role_disk == "hangs":
            return self.world.later(STEP, self.post, self.do_persist, data, future)
        fails = self.role_disk == "fails"
        error = OSError("Input/output error") if fails else store_ancestry(self.options.data_dir, data)
        self.world.later(0, self.post, self.complete, self.relay, future, error)

    def do_ready(self, lacks_data, error):
        self.start_error = self.start_error or error
        self.is_ready = not self.start_error

    def restart_keeper(self):
        self.world.enter(self.host)
        self.keeper.restart()
        self._kept = None

    def run_keeper(self):
        """An idle one sleeps."""
        t = self.world.t
        if not self.keeper or not self.runs or t < self.keeper_paused_until:
            return
        news = self.positions(), self.stored
        if news != self._kept or t >= self.keeper_at + KEEPER_IDLE_MS or self._is_saving:
            self.world.enter(self.host)
            self.keeper.turn((t - self.keeper_at) / 1000, self.world.random.choice((2, 10)))
            self._kept, self.keeper_at = news, t
            self._is_saving = self._persistence.word(Word.SNAPSHOTTING)

    # --- what clients do and see ---------------------------------------------------------------------
    @property
    def is_writable(self):
        return self.is_ready and super().is_writable

    def positions(self):
        return [owner.log_position for owner in self.owners]

    def write(self, key):
        self.owner(shard_of(self, key)).command("SET", key, "value")
        self.is_rung = True

    def keys(self):
        if (version := (self.positions(), self.stored)) != self._keys[0]:
            keys = (key.decode() for owner in self.owners for key in owner.command("KEYS", "*"))
            self._keys = version, frozenset(keys)
        return self._keys[1]

    def is_fsynced(self):
        """As WAITAOF."""
        return all(worker.disk.has(at) for worker, at in zip(self.workers, self.positions(), strict=True))

    def save(self, reply):
        self.world.enter(self.host)
        self.keeper.save(reply)
        self._kept = None

    def status(self):
        """As `shmcache replicas --json`. None while it has no relay."""
        self.world.enter(self.host)
        return self.relay and {"conflicts": []} | self.calls.read("replicas", {}, is_local=True)
