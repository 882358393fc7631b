"""Two replica sets that go through slot moves and failovers, beside a Redis that only gets the writes."""

import contextlib
import time
from concurrent.futures import ThreadPoolExecutor

from shmcache._engine import key_slot
from shmcache.protocol.wire.slot_owners import text_of
from tests.cluster.move_faults import KILLS, STEPS, MovePoints, random_slots
from tests.cluster.redis_port import fail_over
from tests.cluster.test_maintenance import readiness
from tests.lifecycles import workload
from tests.lifecycles.lifecycle import SETTLE_S, WORKERS, BaseLifecycle, cli, connected
from tests.persistence.calls import keeper_call
from tests.replication.pairs import wait_equal
from tests.support.instance import remove_objects, wait_until
from tests.support.sharded import Sharded
from tests.support.stories import LIBRARY, Client

CLUSTER_EVENTS = (
    *("slot_move", "interrupted_move", "drained_set"),
    *("planned_failover", "lost_primary", "warm_restart"),
)
CLUSTER_CHORES = ("maintenance", "rebooted_set", "restored_set")
"""They need data directories."""
TAGS = [f"tag{number}" for number in range(12)]


def is_moved(reply) -> bool:
    return isinstance(reply, str) and reply.startswith("-MOVED")


class ClusterLifecycle(BaseLifecycle):
    """The cluster begins with one set, so its first move makes it sharded."""

    def __init__(self, seed: int, cluster: Sharded, points: MovePoints, redis: Client) -> None:
        super().__init__(seed, redis)
        self.cluster, self._points = cluster, points
        load = ["FUNCTION", "LOAD", LIBRARY]
        redis.ask(load)
        for port in self._ports():
            with contextlib.closing(Client(port)) as client:
                assert client.ask(load) == [b"stories"]

    def _ports(self) -> list[int]:
        return [one.primary().resp_port for one in self.cluster.sets.values()]

    def _write(self, count: int = 20) -> None:
        for _ in range(count):
            packet = workload.slot_packet(self.pick, tag := self.pick.choice(TAGS))
            self._send(packet, tag, self.pick.choice(self._ports()))
            self.redis.ask(*packet)
            self.counts["commands"] += len(packet)

    def _send(self, packet: list[list[str]], tag: str, port: int) -> None:
        """Follows redirects. A move may end in the middle of a pipeline.

        That keeps its order only at a node that already owns the slot (docs/reference/guarantees.md).
        """
        until = time.monotonic() + SETTLE_S
        while True:
            with contextlib.closing(Client(port)) as client:
                (probe,) = client.ask(["EXISTS", tag])
                replies = [probe] * len(packet) if is_moved(probe) else client.ask(*packet)
            if not (moved := [at for at, reply in enumerate(replies) if is_moved(reply)]):
                return
            assert time.monotonic() < until, replies[moved[0]]
            port = int(replies[moved[0]].rpartition(":")[2])
            if packet[0] != ["MULTI"]:
                packet = [packet[at] for at in moved]

    def _check(self) -> None:
        self.cluster.settle()
        expected = workload.state(self.redis, 1)
        self.counts["keys compared"] += 2 * len(expected)
        sets = [one.settle() for one in self.cluster.sets.values()]
        for nodes in sets:
            wait_equal(*nodes, seconds=SETTLE_S)
        for what, nodes in zip(("primaries", "standbys"), zip(*sets, strict=True), strict=True):
            found = workload.cluster_state([node.resp_port for node in nodes])
            wrong = workload.differences(expected, found)
            assert not wrong, f"the {what} differ in {len(wrong)} keys:\n" + "\n".join(wrong[:5])

    def _plan(self) -> tuple[str, str, int]:
        """The source, the target and slots of the source, among them some that have keys."""
        owners = self.cluster.owners
        slots = [key_slot(tag) for tag in self.pick.sample(TAGS, len(TAGS) // 2)]
        source = owners.by_slot[slots[0]]
        (target,) = set(self.cluster.sets) - {source}
        if target not in owners.sets:
            self.cluster.add_set(target)
        mask = owners.mask(source) & (random_slots(self.pick) | sum(1 << slot for slot in set(slots)))
        self.story.append(f"({mask.bit_count()} slots to {target})")
        return source, target, mask

    def _move_under_writes(self, mask: int, target: str) -> None:
        with ThreadPoolExecutor(1) as pool:
            move = pool.submit(self.cluster.move, text_of(mask), target)
            while not move.done():
                self._write(1)
                time.sleep(0.01)
            move.result()

    def _some_set(self):
        return self.pick.choice(list(self.cluster.sets.values()))

    def slot_move(self) -> None:
        _, target, mask = self._plan()
        self._move_under_writes(mask, target)

    def drained_set(self) -> None:
        source, target, _ = self._plan()
        self._move_under_writes(self.cluster.owners.mask(source), target)

    def interrupted_move(self) -> None:
        """Without writes: one that a kill leaves unanswered has no known outcome."""
        self._check()
        source, target, mask = self._plan()
        step, fault = self.pick.choice(STEPS), self.pick.choice(KILLS)
        self.story.append(f"({fault} at {step})")
        self._points.move(self.cluster, source, target, mask, step, fault, self.pick)

    def planned_failover(self) -> None:
        fail_over(self._some_set())

    def lost_primary(self) -> None:
        self._check()
        nodes = self._some_set()
        nodes.kill_host(node := nodes.settle()[0])
        nodes.primary()
        node.start(workers=self.pick.choice(WORKERS))

    def warm_restart(self) -> None:
        nodes = self._some_set()
        node = self.pick.choice(nodes.running())
        assert node.stop() == 0
        node.start(workers=self.pick.choice(WORKERS))

    def maintenance(self) -> None:
        for node in reversed(self._some_set().settle()):
            assert node.stop() == 0
            node.start()
            wait_until(lambda node=node: readiness(node).startswith("ready"), SETTLE_S, "its readiness")
            self._write(5)

    def _stop_all(self, nodes) -> None:
        for node in self.pick.sample(nodes.running(), len(nodes.running())):
            assert node.stop() == 0

    def rebooted_set(self) -> None:
        self._stop_all(nodes := self._some_set())
        for node in nodes.nodes.values():
            remove_objects(node.name)
        nodes.start()

    def restored_set(self) -> None:
        """Redis does not get the flush."""
        self._check()
        node = self.pick.choice((nodes := self._some_set()).running())
        number = keeper_call(node, "save")["number"]
        with connected(nodes.primary()) as client:
            assert client.ask(["FLUSHALL"]) == ["+OK"]
        self._stop_all(nodes)
        cli("snapshot", "restore", number, "--data-dir", node.options["data_dir"])
        node.start()
        nodes.start()
