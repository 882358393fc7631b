"""A replica set of real nodes on loopback, for tests."""

import contextlib
import uuid
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import psutil

from shmcache.errors import ShmcacheError
from shmcache.protocol.shm.cluster import ClusterRegion, Memory
from shmcache.protocol.wire import control
from shmcache.protocol.wire.membership import name_of
from shmcache.server.common.paths import ipc_endpoint
from tests.support.etcd import EtcdCluster
from tests.support.instance import RunningInstance, instance_folder, remove_objects, wait_until

SETTLE_S = 60
_SETTLE_PAUSE_S_MAX = 0.2
"""Each poll is a request to the agent, and a standby may take many seconds."""


def memory_of(node: RunningInstance) -> Memory:
    with contextlib.closing(ClusterRegion.open(node.name)) as region:
        return region.memory()


def has_lease(node: RunningInstance) -> bool:
    with contextlib.closing(ClusterRegion.open(node.name)) as region:
        return region.lease_left_us() > 0


def agent_call(node: RunningInstance, name: str, **arguments: Any) -> Any:
    return control.call(ipc_endpoint(node.folder, node.name, "agent"), name, arguments, 10)


def despite_slow_etcd(request: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
    """An agent refuses a planned failover after 5 s without etcd; earlier ones, after one slow answer."""
    refusal = "a failover needs etcd"

    def attempt() -> list[Any]:
        try:
            result = request(*arguments, **options)
        except ShmcacheError as error:
            if refusal not in str(error):
                raise
            return []
        return [] if refusal in str(result) else [result]

    return wait_until(attempt, SETTLE_S, "the primary reaches etcd")[0]


def request_failover(primary: RunningInstance, to: str = "") -> None:
    despite_slow_etcd(agent_call, primary, "hand_over", to=to)


class ReplicaSet:
    def __init__(self, name: str, nodes: dict[str, RunningInstance]) -> None:
        self.name, self.nodes = name, nodes

    def running(self) -> list[RunningInstance]:
        return [node for node in self.nodes.values() if node.process is not None]

    def start(self, *nodes: RunningInstance) -> None:
        """At once; by default all that do not run."""
        with ThreadPoolExecutor(len(self.nodes)) as pool:
            stopped = [node for node in self.nodes.values() if node.process is None]
            list(pool.map(RunningInstance.start, nodes or stopped))

    def primary(self, *, other_than: RunningInstance | None = None) -> RunningInstance:
        """Waits for a node with a lease."""

        def find() -> RunningInstance | None:
            return next((node for node in self.running() if node is not other_than and has_lease(node)), None)

        return wait_until(find, SETTLE_S, "a primary")

    def settle(self) -> list[RunningInstance]:
        """Waits until all running nodes follow one primary that has a standby: primary, standby, others."""

        def find() -> list[RunningInstance] | None:
            primary = self.primary()
            found = agent_call(primary, "state")
            memory, close = Memory.from_json(found["memory"]), (found["relay"] or {}).get("close", ())
            others = [node for node in self.running() if node is not primary]
            ids = [memory_of(node).node.id for node in others]
            if memory.pending or memory.state.standby not in ids or not set(ids) <= set(close):
                return None
            standby = self.nodes[name_of(memory.state.standby)]
            if memory_of(standby).state != memory.state:
                return None
            return [primary, standby, *(node for node in others if node is not standby)]

        return wait_until(find, SETTLE_S, "a primary with a standby", pause_s_max=_SETTLE_PAUSE_S_MAX)

    def kill_host(self, node: RunningInstance) -> None:
        """All its processes die, and its memory is lost."""
        self.kill_processes(node)
        remove_objects(node.name)

    def kill_processes(self, node: RunningInstance) -> None:
        children = psutil.Process(node.pid).children()
        node.kill()
        wait_until(lambda: not any(map(is_alive, children)), SETTLE_S, "the end of its processes")


def is_alive(process: psutil.Process) -> bool:
    with contextlib.suppress(psutil.Error):
        return process.status() != psutil.STATUS_ZOMBIE
    return False


@contextlib.contextmanager
def replica_set(
    etcd: EtcdCluster,
    workers: Sequence[int] = (2, 1, 3),
    *,
    starts: bool = True,
    prefix: str = "",
    **options: Any,
) -> Iterator[ReplicaSet]:
    """Nodes a, b, c... of a new cluster, whose set is `s0`. If the test fails, their logs are printed."""
    name = f"c{uuid.uuid4().hex[:10]}"
    common = {"cluster": name, "replica_set": "s0", "etcd": etcd.option, "log_level": "info"} | options
    with contextlib.ExitStack() as stack:
        nodes = {
            prefix + letter: stack.enter_context(
                instance_folder(**common, node_name=prefix + letter, workers=count)
            )
            for letter, count in zip("abcde", workers, strict=False)
        }
        found = ReplicaSet(common["cluster"], nodes)
        try:
            if starts:
                found.start()
            yield found
        except BaseException:
            for letter, node in nodes.items():
                print(f"--- node {letter}", *node.log().splitlines()[-60:], sep="\n")
            raise
        finally:
            # A graceful stop would hand the role from node to node.
            for node in found.running():
                found.kill_host(node)
