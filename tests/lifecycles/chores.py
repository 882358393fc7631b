"""The manual's procedures as events, with slowed background work and with backups as an oracle."""

import shutil
import time
from pathlib import Path

from shmcache.protocol.connections import curve
from shmcache.protocol.shm.full_syncs import FullSyncs
from tests.lifecycles import backups, workload
from tests.lifecycles.backups import compare, full_state, starts, state_of, troubles, wait_saved
from tests.lifecycles.lifecycle import LOG_BYTES, SETTLE_S, Lifecycle, cli, connected
from tests.persistence.calls import keeper_call
from tests.replication.pairs import wait_caught_up
from tests.support.instance import RunningInstance, wait_until
from tests.support.releases import LATEST, release_python, served_by
from tests.support.signals import stopped
from tests.support.slow_work import SlowWork
from tests.support.tiers import scaled

CHORES = ["snapshot_and_restore"]
INHERITED = ["warm_restart", "cold_restart", "killed_worker", "switchover", "promotion", "paused_keeper"]
RECOVERY_EVERY = scaled(3, 1)
"""A restore to an earlier time follows each event until one was compared, and then one in so many."""


def chore(method):
    CHORES.append(method.__name__)
    return method


def moment() -> str:
    """A time for `--until`, after all earlier writes and before all later ones."""
    time.sleep(0.01)
    now = time.time()
    time.sleep(0.01)
    return f"{now:.3f}"


class ChoreLifecycle(Lifecycle):
    """The seed decides whether it has CURVE, uses 16 workers, and begins with an upgrade."""

    def __init__(self, seed: int, primary: RunningInstance, replica: RunningInstance, redis) -> None:
        self.work = SlowWork(primary.folder)
        self.history: list[tuple[RunningInstance, str, dict]] = []
        """The primary at a time, and its state."""
        for node in (primary, replica):
            key = node.folder / "data.key"
            key.touch(0o600)
            key.write_text("ab" * 32)
            archive = f"file://{node.folder}/archive"
            node.options |= {"archive": archive, "archive_every": "200ms", "data_key_file": key}
            node.prefix = served_by(release_python(LATEST)) if seed % 3 == 1 else []
            node.environment = {} if node.prefix else self.work.environment
            if seed % 2 == 0:
                node.options |= {"curve": "on", "keys": primary.folder / "keys"}
            if seed % 4 == 2:
                self.worker_counts, node.options["memory"] = (2, 3, 16), "192MB"
        curve.generate(primary.folder / "keys", "node")
        super().__init__(seed, primary, replica, redis)
        if primary.prefix:
            self.step("upgrade")

    def upgrade(self) -> None:
        """Also in the order that the manual does not advise."""
        for node in self.pick.sample([self.replica, self.primary], 2):
            assert node.stop() == 0
            node.prefix, node.environment = [], self.work.environment
            self._start(node, cold=self.pick.random() < 0.3)
            self._write()
            self._check()

    def step(self, name: str) -> None:
        self.work.draw(self.pick)
        self.story.append(f"(slowed: {self.work.pauses_ms})")
        try:
            super().step(name)
        finally:
            self.work.set({})
        self._check_backups()

    def _check_backups(self) -> None:
        expected = full_state(self.redis)
        for node in (self.primary, self.replica):
            wait_saved(node)
        backups.check_newest(self._either(), self.pick.choice(["disk", "archive", "archive"]), expected)
        if self.history:
            (node, until, then), source = (
                self.pick.choice(self.history[-4:]),
                self.pick.choice(["disk", "archive"]),
            )
            if len(self.history) % RECOVERY_EVERY == 0 or not self.counts["recoveries compared"]:
                found = backups.restored(node, source, until)
                self.counts["recoveries refused" if found is None else "recoveries compared"] += 1
                if found is not None:
                    compare(f"the {source} at {until}", then, found)
        self.history.append((self.primary, moment(), expected))

    def _write_by_mistake(self) -> None:
        """Redis does not get these."""
        with connected(self.primary) as client:
            for packet in [*workload.packets(self.pick, 5), [["FLUSHALL"]]]:
                client.ask(*packet)

    def _flood(self, size: int) -> None:
        with connected(self.primary) as client:
            for _ in range(size >> 19):
                client.ask(*[["SET", "flood", "x" * (1 << 14)]] * 32)
            client.ask(["DEL", "flood"])

    @chore
    def maintenance(self) -> None:
        """The replica is promoted while it may still walk its index."""
        self._add_bulk()
        assert self.replica.stop() == 0
        with self.work.slowed("walk", self.pick.choice([20, 50, 200])):
            wait_caught_up(self.replica.start(), SETTLE_S)
            self.switchover()
        assert self.replica.stop() == 0
        self._start(self.replica)

    @chore
    def rolling_restart(self) -> None:
        cli("restart", "--rolling", self._either().name)

    @chore
    def replace_a_host(self) -> None:
        """It returns with its old name and an empty disk."""
        node = self.replica
        wait_saved(node)
        self._kill(node)
        shutil.rmtree(node.options["data_dir"])
        node.options["restore"] = self.pick.choice(["", "", node.options["archive"]])
        self._write()
        self._start(node, cold=True)

    @chore
    def rotate_the_data_key(self) -> None:
        node = self._either()
        path = node.options["data_key_file"]
        path.write_text(f"{self.pick.randbytes(32).hex()}\n{path.read_text()}")
        assert node.stop() == 0
        self._start(node, cold=self.pick.random() < 0.5)

    @chore
    def load_a_library(self) -> None:
        name = f"library{len(self.story)}"
        text = f"#!lua name={name}\nredis.register_function('{name}', function() end)"
        self._both([["FUNCTION", "LOAD", text]])
        backups.check_newest(self.primary, "archive", full_state(self.redis))

    @chore
    def recover_by_trial_and_error(self) -> None:
        """Each attempt but the last goes back too far."""
        node, attempts = self.primary, []
        cli("snapshot", "save", node.name)
        for _ in range(self.pick.randint(2, 4)):
            self._write()
            attempts.append((moment(), full_state(self.redis)))
        self._write_by_mistake()
        for until, expected in attempts:
            assert node.stop() == 0
            node.options.pop("replica_of", None)
            compare(f"the recovery to {until}", expected, state_of(node.start(cold=True, until=until)))
        del node.options["cold"], node.options["until"]

    @chore
    def reboot_with_snapshots_only(self) -> None:
        node = self.primary
        assert node.stop() == 0
        node.start(aof="off", snapshot_every="1h")
        self._write()
        assert node.stop() == 0
        node.options |= {"aof": "everysec", "snapshot_every": 0}
        self._start(node, cold=True)

    @chore
    def restart_a_syncing_replica_as_a_primary(self) -> None:
        """It refuses, or else saves its writes. Then the operator takes the change back."""
        node = self.replica
        assert node.stop() == 0
        self._overrun()
        with self.work.slowed("full sync"):
            self._start(node)
            syncs = FullSyncs(node.name)
            wait_until(lambda: syncs.poll() and syncs.is_running, SETTLE_S, "a full sync")
            assert node.stop() == 0
        if starts(node, "full sync", replica_of=""):
            wait_saved(node)
            assert node.stop() == 0
        self._start(node)

    @chore
    def outrun_the_disk(self) -> None:
        """If the host died now, it would lose nothing that the status has not reported."""
        node = self.primary
        wait_saved(node)
        with self.work.slowed("snapshot"):
            with self.work.slowed("aof", 100):
                self._flood(4 * LOG_BYTES)
            self._write()
            expected = full_state(self.redis)

            def is_reported_or_saved():
                return troubles(node) or not workload.differences(expected, backups.restored(node, "disk"))

            wait_until(is_reported_or_saved, SETTLE_S, "the disk has the writes, or the status has a warning")

    @chore
    def overwrite_for_long(self) -> None:
        def log_bytes() -> int:
            with stopped(self.primary.child_pid("keeper")):
                return sum(path.stat().st_size for path in self.primary.options["data_dir"].glob("log/*"))

        with connected(self.primary) as client:
            client.ask(["CONFIG", "SET", "auto-aof-rewrite-min-size", "2mb"])
            # The snapshots after log overruns would bound the file, too.
            for _ in range(30):
                self._flood(LOG_BYTES // 2)
                keeper_call(self.primary, "sync")
            wait_until(lambda: log_bytes() < 10 << 20, SETTLE_S, "a compaction of the AOF")
            client.ask(["CONFIG", "SET", "auto-aof-rewrite-min-size", "64mb"])

    @chore
    def lose_the_archive_for_a_while(self) -> None:
        node = self.primary
        wait_saved(node)
        path = Path(node.options["archive"].removeprefix("file://"))
        with stopped(node.child_pid("keeper")):
            away = path.rename(path.with_name("away"))
            path.touch()
        self._write()
        wait_until(lambda: "archive" in str(troubles(node)), SETTLE_S, "the status names the archive")
        with stopped(node.child_pid("keeper")):
            path.unlink()
            away.rename(path)
        wait_until(lambda: not troubles(node), SETTLE_S, "the status is ok again")
