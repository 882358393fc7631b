"""A cluster of several replica sets of real nodes on loopback, for tests."""

import contextlib
import itertools
import uuid
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from shmcache._engine import key_slot
from shmcache.protocol.slot_owners import SlotOwners
from tests.support.etcd import EtcdCluster
from tests.support.instance import RunningInstance, wait_until
from tests.support.replica_set import SETTLE_S, ReplicaSet, memory_of, replica_set


class Sharded:
    def __init__(self, name: str, sets: dict[str, ReplicaSet]) -> None:
        self.name, self.sets, self.owners = name, sets, SlotOwners.initial(list(sets))

    def running(self) -> list[RunningInstance]:
        return [node for one in self.sets.values() for node in one.running()]

    def start(self) -> None:
        with ThreadPoolExecutor(len(self.sets)) as pool:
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
                {name: state.primary for name, state in memory.states().items()} == primaries
                and ids <= {node.id for node in memory.nodes.values()}
                for memory in map(memory_of, self.running())
            )

        wait_until(is_known, SETTLE_S, "all nodes know all primaries")


@contextlib.contextmanager
def sharded_cluster(
    etcd: EtcdCluster,
    workers: Sequence[Sequence[int]] = ((2,), (1,)),
    *,
    starts: bool = True,
    settles: bool = True,
    **options: Any,
) -> Iterator[Sharded]:
    """Sets s0, s1... with nodes s0a, s0b... `workers` has the worker count of each node of each set."""
    name, names = f"c{uuid.uuid4().hex[:10]}", [f"s{number}" for number in range(len(workers))]
    options = {"cluster": name, "initial_sets": ",".join(names)} | options
    with contextlib.ExitStack() as stack:
        sets = {
            one: stack.enter_context(
                replica_set(etcd, counts, starts=False, prefix=one, replica_set=one, **options)
            )
            for one, counts in zip(names, workers, strict=True)
        }
        found = Sharded(name, sets)
        if starts:
            found.start()
        if starts and settles:
            found.settle()
        yield found
