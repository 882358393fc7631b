"""A primary and a replica that go through random events, beside a Redis that only gets the writes."""

import contextlib
import os
import random
import signal
import sys
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

from cli.replication import relay_call
from tests.lifecycles import workload
from tests.persistence.calls import keeper_call
from tests.replication.pairs import relay_pid, role, status, wait_caught_up
from tests.support import preloaded
from tests.support.instance import RunningInstance, remove_objects, wait_until
from tests.support.signals import stopped
from tests.support.stories import LIBRARY, Client

WORKERS = (1, 2, 3, 4)
LOG_BYTES = 1 << 20
SETTLE_S = float(os.environ.get("LIFECYCLE_SETTLE_S", 60))
"""How long a replica may take to become equal."""
OPTIONS = {
    "ephemeral": False,
    "aof": "everysec",
    "memory": "48MB",
    "policy": "noeviction",
    "log_size": LOG_BYTES,
    "resp": "127.0.0.1:0",
    "relay_listen": "tcp://127.0.0.1:0",
    "log_level": "info",
}
EVENTS = []


def event(method):
    EVENTS.append(method.__name__)
    return method


def connected(node: RunningInstance):
    return contextlib.closing(Client(node.resp_port))


def is_error(reply) -> bool:
    return isinstance(reply, str) and reply.startswith("-")


def cli(*words) -> None:
    command = [sys.executable, "-P", "-m", "shmcache.cli", *map(str, words)]
    done = preloaded.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


class BaseLifecycle:
    """Subclasses have `_write`, `_check` and a method for each event."""

    def __init__(self, seed: int, redis: Client) -> None:
        self.pick, self.redis = random.Random(seed), redis
        self.story: list[str] = []
        self.counts = Counter()

    def step(self, name: str) -> None:
        """Random writes, the event, and the comparison of every key on all nodes."""
        self._write()
        self.story.append(name)
        getattr(self, name)()
        self.counts[name] += 1
        self._check()


class Lifecycle(BaseLifecycle):
    worker_counts = WORKERS

    def __init__(self, seed: int, primary: RunningInstance, replica: RunningInstance, redis: Client) -> None:
        super().__init__(seed, redis)
        self.primary, self.replica = primary, replica
        self._start(primary)
        self._start(replica)
        self._both([["FLUSHALL"], ["FUNCTION", "LOAD", "REPLACE", LIBRARY]])

    def _check(self) -> None:
        expected = workload.state(self.redis)
        self.counts["keys compared"] += 2 * len(expected)
        with connected(self.primary) as client:
            wrong = workload.differences(expected, workload.state(client))
        assert not wrong, f"the primary differs in {len(wrong)} keys:\n" + "\n".join(wrong[:5])
        # A former primary with unchanged options starts in its stored role.
        wait_until(lambda: role(self.replica) == "replica", SETTLE_S, "the fence")
        wait_caught_up(self.replica, SETTLE_S)
        until = time.monotonic() + SETTLE_S
        with connected(self.replica) as client:
            while wrong := workload.differences(expected, workload.state(client)):
                late = time.monotonic() > until
                assert not late, f"the replica differs in {len(wrong)} keys:\n" + "\n".join(wrong[:5])
                time.sleep(0.2)

    def _both(self, *packets) -> None:
        with connected(self.primary) as client:
            for packet in packets:
                client.ask(*packet)
                self.redis.ask(*packet)
                self.counts["commands"] += len(packet)
        self.redis.ask(["SELECT", "0"])

    def _write(self) -> None:
        self._both(*workload.packets(self.pick, self.pick.randint(10, 30)))

    def _overrun(self) -> None:
        """Delete keys, then write more to every shard than its log holds."""
        self._both([["SELECT", "0"], workload.bulk(self.pick, "DEL", workload.BULK_KEYS // 2)])
        self._write()
        keys = [f"filler:{n}" for n in range(32)]
        with connected(self.primary) as client:
            for _ in range(2 * self.primary.options["workers"]):
                client.ask(*(["SET", key, "x" * (LOG_BYTES // len(keys))] for key in keys))
            client.ask(["DEL", *keys])

    def _add_bulk(self) -> None:
        self._both([["SELECT", "0"], workload.bulk(self.pick, "MSET", workload.BULK_KEYS)])
        self._check()

    def _start(self, node: RunningInstance, *, cold: bool = False) -> None:
        """With another number of workers, in the role that the node has now."""
        if cold:
            remove_objects(node.name)
        node.options.pop("replica_of", None)
        if node is self.replica:
            node.options["replica_of"] = self.primary.options["listen"]
        workers = self.pick.choice(
            [count for count in self.worker_counts if count != node.options["workers"]]
        )
        what = "primary" if node is self.primary else "replica"
        self.story.append(f"({what} starts {'cold' if cold else 'warm'} with {workers})")
        node.start(workers=workers)

    def _kill(self, node: RunningInstance) -> None:
        children = node.child_pids()
        node.kill()
        wait_until(lambda: not any(map(_is_alive, children)), SETTLE_S, "the end of its processes")

    def _either(self) -> RunningInstance:
        return self.pick.choice([self.primary, self.primary, self.replica])

    def _swap(self) -> None:
        self.primary, self.replica = self.replica, self.primary
        wait_until(lambda: role(self.primary) == "primary", SETTLE_S, "the new primary")

    @event
    def warm_restart(self) -> None:
        node = self._either()
        if self.pick.random() < 0.5:
            self._kill(node)
        else:
            assert node.stop() == 0
        self._start(node)

    @event
    def cold_restart(self) -> None:
        node = self._either()
        if self.pick.random() < 0.5:
            keeper_call(node, "save")
            self._write()
        assert node.stop() == 0
        self._start(node, cold=True)

    @event
    def killed_worker(self) -> None:
        node = self._either()
        shard = self.pick.randrange(node.options["workers"])
        node.wait_healed(shard, node.kill_worker(shard), SETTLE_S)

    @event
    def snapshot_and_restore(self) -> None:
        """Writes after the snapshot are undone, on the replica too, so Redis does not get them."""
        cli("snapshot", "save", self.primary.name)
        number = keeper_call(self.primary, "status")["snapshots"][-1]
        with connected(self.primary) as client:
            for packet in workload.packets(self.pick, 10):
                client.ask(*packet)
        assert self.primary.stop() == 0
        key = self.primary.options.get("data_key_file", "")
        cli(
            "snapshot",
            "restore",
            number,
            "--data-dir",
            self.primary.options["data_dir"],
            "--data-key-file",
            key,
        )
        self._start(self.primary)

    @event
    def full_sync(self) -> None:
        self._add_bulk()
        assert self.replica.stop() == 0
        self._overrun()
        self._start(self.replica)
        self._write()

    @event
    def interrupted_sync(self) -> None:
        """A process of either node dies during a full sync, while writes go on."""
        self._add_bulk()
        node, victim = self._either(), self.pick.choice(["worker", "worker", "relay", "node"])
        if victim == "node" or self.pick.random() < 0.5:
            node = self.replica
        shard, delay_s = self.pick.randrange(node.options["workers"]), self.pick.random() * 0.03
        self.story.append(f"({victim} of the {'primary' if node is self.primary else 'replica'})")
        relay, copies = relay_pid(node), status(self.replica)["links"][0]["copies"]

        def interrupt() -> None:
            link = status(self.replica)["links"][0]
            while link["state"] != "copying" and link["copies"] == copies and time.monotonic() < until:
                link = status(self.replica)["links"][0]
            self.counts["syncs interrupted"] += link["state"] == "copying"
            time.sleep(delay_s)
            if victim == "worker":
                node.wait_healed(shard, node.kill_worker(shard), SETTLE_S)
            elif victim == "relay":
                os.kill(relay, signal.SIGKILL)
                wait_until(lambda: role(node) and relay_pid(node) != relay, SETTLE_S, "the next relay")
            else:
                self._kill(node)

        with stopped(relay_pid(self.primary)):
            self._overrun()
        until = time.monotonic() + SETTLE_S
        with ThreadPoolExecutor(1) as pool:
            interrupted = pool.submit(interrupt)
            # A write that its worker's death leaves unanswered has no known outcome.
            if node is self.replica or victim != "worker":
                self._write()
            interrupted.result()
        if victim == "node":
            self._start(node)

    @event
    def switchover(self) -> None:
        """Under cross-shard transactions: each is on the new primary in full or not at all."""
        wait_caught_up(self.replica, SETTLE_S)
        wait_until(lambda: any(one["connected"] for one in status(self.primary)["replicas"]), SETTLE_S)
        keys, acknowledged, done = [f"counter:{n}" for n in range(8)], [], threading.Event()

        def count(node: RunningInstance) -> None:
            with connected(node) as client:
                while not done.is_set():
                    reply = client.ask(["MULTI"], *(["INCR", key] for key in keys), ["EXEC"])[-1]
                    if isinstance(reply, list) and not any(map(is_error, reply)):
                        acknowledged.append(reply)

        writers = [threading.Thread(target=count, args=(self.primary,)) for _ in range(3)]
        for writer in writers:
            writer.start()
        try:
            wait_until(lambda: acknowledged, SETTLE_S, "a transaction")
            relay_call(self.primary.name, "switchover", {"to": self.replica.name}, SETTLE_S)
        finally:
            done.set()
            for writer in writers:
                writer.join()
        self._swap()
        with connected(self.primary) as client:
            (_, *values), _ = client.ask(["MGET", *keys], ["DEL", *keys])
        assert len(set(values)) == 1, f"a transaction was applied in part: {values}"
        assert int(values[0]) >= len(acknowledged), "an acknowledged transaction is lost"

    @event
    def promotion(self) -> None:
        self._check()
        self._kill(self.primary)
        relay_call(self.replica.name, "promote", timeout=SETTLE_S)
        self._swap()
        self._write()
        self._start(self.replica, cold=self.pick.random() < 0.5)

    @event
    def full_memory(self) -> None:
        """Transactions and scripts at the limit take effect in full or not at all."""
        text = "redis.call('INCR', KEYS[1]) return redis.call('SET', KEYS[2], ARGV[1])"
        keys, refused, value = [], 0, "x" * 200_000
        with connected(self.primary) as client:
            while refused < 10:
                keys.append(key := f"filler:{len(keys)}")
                transaction = [["MULTI"], ["INCR", "fillers"], ["SET", key, value], ["EXEC"]]
                packet = transaction if len(keys) % 3 else [["EVAL", text, "2", "fillers", key, value]]
                refused += "OOM" in str(client.ask(*packet))
            counted, stored, _ = client.ask(["GET", "fillers"], ["EXISTS", *keys], ["DEL", "fillers", *keys])
        assert int(counted) == stored, "a transaction or script was applied in part at the memory limit"

    @event
    def paused_keeper(self) -> None:
        """The keeper finds its log overrun only when the instance is already stopping."""
        worker = self.primary.worker_pid()
        with stopped(self.primary.child_pid("keeper")):
            self._overrun()
            self.primary.process.terminate()
            wait_until(lambda: not _is_alive(worker), SETTLE_S, "the end of a worker")
        self.primary.process.wait(SETTLE_S)
        assert self.primary.stop() == 0
        self._start(self.primary, cold=True)

    @event
    def paused_relay(self) -> None:
        self._add_bulk()
        with stopped(relay_pid(self._either())):
            self._overrun()
        self._write()

    @event
    def export_and_import(self) -> None:
        self._check()
        encoding, file = self.pick.choice(["json", "msgpack"]), self.primary.folder / "export"
        cli("snapshot", "export", file, self._either().name, "--format", encoding)
        if self.pick.random() < 0.5:
            with connected(self.primary) as client:
                client.ask(["FLUSHALL"])
        cli("snapshot", "import", file, self.primary.name)
        file.unlink()


def _is_alive(pid: int) -> bool:
    with contextlib.suppress(OSError), open(f"/proc/{pid}/stat") as file:
        return file.read().rpartition(") ")[2][0] != "Z"
    return False
