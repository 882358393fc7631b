"""A cluster of several replica sets of real nodes on loopback, for tests."""

import contextlib
import itertools
import uuid
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from shmcache._engine import key_slot
from shmcache.cluster.etcd import Etcd
from shmcache.cluster.registry import Registry, prefix_of
from shmcache.cluster.settings import EtcdSettings
from shmcache.protocol.shm.cluster import ClusterRegion
from shmcache.protocol.wire.membership import canonical
from shmcache.protocol.wire.moves import Move
from shmcache.protocol.wire.slot_owners import SlotOwners, mask_of, text_of
from tests.support.etcd import EtcdCluster
from tests.support.instance import RunningInstance, wait_until
from tests.support.replica_set import SETTLE_S, ReplicaSet, agent_call, memory_of, replica_set


def served_mask(node: RunningInstance) -> int:
    with contextlib.closing(ClusterRegion.open(node.name)) as region:
        return region.served().mask


def _serves_all(node: RunningInstance) -> bool:
    memory = memory_of(node)
    return (
        served_mask(node) == memory.owners.mask(memory.set)
        and memory.is_sharded == node.snapshot().is_sharded
    )


class Sharded:
    def __init__(self, name: str, sets: dict[str, ReplicaSet], initial: int | None = None) -> None:
        self.name, self.sets, self.owners = name, sets, SlotOwners.initial(list(sets)[:initial])
        self._started: set[str] = set()
        """The ids of the moves that `await_moves` has not seen end."""

    @property
    def nodes(self) -> dict[str, RunningInstance]:
        return {name: node for one in self.sets.values() for name, node in one.nodes.items()}

    def running(self) -> list[RunningInstance]:
        return [node for one in self.sets.values() for node in one.running()]

    def start(self) -> None:
        """The sets that have slots first, because only those can create the cluster."""
        with ThreadPoolExecutor(len(self.sets)) as pool:
            list(pool.map(ReplicaSet.start, (self.sets[name] for name in self.owners.sets)))
            list(pool.map(ReplicaSet.start, self.sets.values()))

    def key_in(self, name: str, prefix: str = "key") -> str:
        """A key of that set."""
        keys = (f"{prefix}{number}" for number in itertools.count())
        return next(key for key in keys if self.owners.by_slot[key_slot(key)] == name)

    def settle(self) -> None:
        """Waits until each set has a primary, a standby if it can, and every node knows all that."""
        for one in self.sets.values():
            if len(one.running()) > 1:
                one.settle()

        def is_known() -> bool:
            primaries = {name: memory_of(one.primary()).node.id for name, one in self.sets.items()}
            ids = {memory_of(node).node.id for node in self.running()}
            return all(
                {name: state.primary for name, state in memory.states().items()}
                == {name: primaries[name] for name in (memory.set, *self.owners.sets)}
                and ids <= {node.id for node in memory.nodes.values()}
                for memory in map(memory_of, self.running())
            )

        wait_until(is_known, SETTLE_S, "all nodes know all primaries")
        wait_until(lambda: all(map(_serves_all, self.running())), SETTLE_S, "all nodes serve their slots")

    def _etcd(self) -> contextlib.closing[Etcd]:
        node = next(node for one in self.sets.values() for node in one.nodes.values())
        settings = EtcdSettings(urls=tuple(node.options["etcd"].split(",")))
        return contextlib.closing(Etcd(settings, prefix_of(self.name)))

    def registry(self) -> Registry:
        with self._etcd() as etcd:
            return Registry.parse(etcd.read(SETTLE_S))

    def change(self, values: Callable[[Registry], dict[str, str]]) -> None:
        """Writes these values to etcd, comparing `slots` and `moves`, and makes the agents read them."""

        def swap() -> bool:
            registry = self.registry()
            old = {key: registry.values.get(key, "") for key in ("slots", "moves")}
            with self._etcd() as etcd:
                return etcd.swap(old, values(registry), SETTLE_S).succeeded

        wait_until(swap, SETTLE_S, "a successful transaction")
        for node in self.running():
            agent_call(node, "refresh")

    def add_set(self, name: str) -> None:
        """Without slots. Waits until all running nodes know."""
        self.change(lambda registry: {"slots": canonical(registry.owners.moved(0, name).to_json())})
        self.await_moves()
        self.settle()

    def start_move(self, slots: str, target: str) -> None:
        """Queues a move from each set that has some of these slots."""

        def queued(registry: Registry) -> dict[str, str]:
            parts = {name: registry.owners.mask(name) & mask_of(slots) for name in registry.owners.sets}
            moves = [
                Move(id=uuid.uuid4().hex[:8], source=name, target=target, slots=text_of(part))
                for name, part in parts.items()
                if part and name != target
            ]
            self._started.update(move.id for move in moves)
            return {"moves": registry.moves.successor((*registry.moves.queue, *moves)).text}

        self.change(queued)

    def await_moves(self) -> list[Move]:
        """Until all running nodes serve their slots and have dropped the others. Returns the failed moves."""

        def ended() -> Registry | None:
            registry = self.registry()
            return None if registry.moves.queue else registry

        registry = wait_until(ended, SETTLE_S, "the end of all moves")
        owners = self.owners = registry.owners

        def is_done(node: RunningInstance) -> bool:
            memory = memory_of(node)
            return memory.owners == owners and _serves_all(node) and not memory.move_orders.step

        wait_until(lambda: all(map(is_done, self.running())), SETTLE_S, "all nodes serve their slots")
        started, self._started = self._started, set()
        return [move for move in registry.moves.failed if move.id in started]

    def move(self, slots: str, target: str) -> None:
        self.start_move(slots, target)
        failed = self.await_moves()
        assert not failed, failed


@contextlib.contextmanager
def sharded_cluster(
    etcd: EtcdCluster,
    workers: Sequence[Sequence[int]] = ((2,), (1,)),
    *,
    starts: bool = True,
    settles: bool = True,
    initial: int | None = None,
    **options: Any,
) -> Iterator[Sharded]:
    """Sets s0, s1... with nodes s0a, s0b... `workers` has the worker count of each node of each set.

    Only the first `initial` sets begin with slots; the others run, and need `add_set`.
    """
    name, names = f"c{uuid.uuid4().hex[:10]}", [f"s{number}" for number in range(len(workers))]
    options = {"cluster": name, "initial_sets": ",".join(names[:initial])} | options
    with contextlib.ExitStack() as stack:
        sets = {
            one: stack.enter_context(
                replica_set(etcd, counts, starts=False, prefix=one, replica_set=one, **options)
            )
            for one, counts in zip(names, workers, strict=True)
        }
        found = Sharded(name, sets, initial)
        if starts:
            found.start()
        if starts and settles:
            found.settle()
        yield found
