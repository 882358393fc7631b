"""Replica sets for the cluster benchmarks: shmcache with etcd, and Redis with Sentinel."""

import contextlib
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from shmcache.errors import ShmcacheError
from shmcache.limits import FAILOVER_AFTER_MS
from shmcache.protocol.shm.cluster import ClusterRegion, Memory
from shmcache.server.common.paths import ipc_endpoint

from ..common.launcher import HOST, WAIT_S_MAX, Process, free_port, program, wait_for
from ..common.temporary import Instance


class Node(Instance):
    def __init__(self, folder: Path, label: str, **options: Any) -> None:
        self.folder, self.address = folder, f"{HOST}:{free_port()}"
        own = {"listen": f"tcp://{self.address}", "runtime_dir": folder, "lost_writes_folder": folder}
        super().__init__(own | options, f"-{label}", kill=True, own_session=True)

    def call(self, name: str, **arguments: Any) -> Any:
        from shmcache.protocol.wire import control

        return control.call(ipc_endpoint(self.folder, self.name, "agent"), name, arguments, 5.0)

    def memory(self) -> Memory:
        with contextlib.suppress(ShmcacheError), contextlib.closing(ClusterRegion.open(self.name)) as region:
            return region.memory()
        return Memory()

    def resp_port(self) -> int:
        return int(self.memory().node.resp.rpartition(":")[2])

    def __exit__(self, *_: object) -> None:
        super().__exit__()
        self.purge()


def settled(nodes: list[Node], timeout_s: float = WAIT_S_MAX) -> Node:
    """Waits until the primary has a standby and all replicas are close. Returns the primary."""

    def find() -> Node | None:
        memories = [node.memory() for node in nodes]
        for node, memory in zip(nodes, memories, strict=True):
            if memory.role == "primary" and memory.state.has_standby:
                close = set((node.call("state")["relay"] or {}).get("close", ()))
                others = [other for other in memories if other is not memory]
                if all(one.node.id in close and one.state == memory.state for one in others):
                    return node
        return None

    return wait_for("a primary with a standby", find, timeout_s=timeout_s)


class EtcdMember(Process):
    def __init__(self, folder: Path, number: int, peers: list[str]) -> None:
        self.url, peer = f"http://{HOST}:{free_port()}", peers[number]
        members = ",".join(f"e{other}={url}" for other, url in enumerate(peers))
        words = [f"--name=e{number}", f"--data-dir={folder}/e{number}", f"--initial-cluster={members}"]
        words += [f"--listen-client-urls={self.url}", f"--advertise-client-urls={self.url}"]
        words += [f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}"]
        # As in docs/operations/cluster.md.
        words += ["--heartbeat-interval=50", "--election-timeout=500"]
        super().__init__(program("etcd"), *words, kill=True, own_session=True)

    def role(self) -> str:
        """Either "leader" or "follower"; empty while it knows no leader."""
        import urllib3

        with contextlib.suppress(urllib3.exceptions.HTTPError, ValueError, KeyError):
            url = f"{self.url}/v3/maintenance/status"
            found = urllib3.request("POST", url, body=b"{}", timeout=1.0, retries=False).json()
            return "leader" if found["leader"] == found["header"]["member_id"] else "follower"
        return ""


def etcd_leader(members: list[EtcdMember]) -> EtcdMember:
    """Waits until all members know one."""

    def find() -> EtcdMember | None:
        roles = [member.role() for member in members]
        return members[roles.index("leader")] if all(roles) and "leader" in roles else None

    return wait_for("etcd", find)


@contextlib.contextmanager
def etcd_members(count: int) -> Iterator[tuple[Path, list[EtcdMember]]]:
    """Also gives a temporary folder. Raises PeerMissing, Unavailable."""
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="shmcache-bench-")))
        peers = [f"http://{HOST}:{free_port()}" for _ in range(count)]
        members = [stack.enter_context(EtcdMember(folder, number, peers)) for number in range(count)]
        etcd_leader(members)
        yield folder, members


@contextlib.contextmanager
def shmcache_cluster(
    sets: dict[str, str], members: int, **options: Any
) -> Iterator[tuple[list[Node], list[EtcdMember]]]:
    """Nodes and etcd members. `sets`: the replica set by node name. Raises PeerMissing, Unavailable."""
    with etcd_members(members) as (folder, etcd), contextlib.ExitStack() as stack:
        options |= {"cluster": "bench", "etcd": ",".join(one.url for one in etcd)}
        nodes = [Node(folder, name, node_name=name, replica_set=sets[name], **options) for name in sets]
        yield [stack.enter_context(node) for node in nodes], etcd


@contextlib.contextmanager
def sentinel_set(name: str) -> Iterator[tuple[Process, list[tuple[str, int]]]]:
    """A primary of `name` (redis-server or valkey-server), two replicas and three Sentinels.

    Yields the primary and the Sentinels' addresses. Their timeout is shmcache's default, not their own 30 s.
    """
    from redis import Redis, RedisError

    server = program(name)
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="shmcache-bench-")))

        def start(port: int, lines: list[str], *words: str) -> Process:
            path = folder / f"{port}.conf"
            path.write_text("\n".join([f"port {port}", f"bind {HOST}", f'dir "{folder}"', *lines, ""]))
            return stack.enter_context(Process(server, str(path), *words, kill=True, own_session=True))

        def holds(port: int, condition: Callable[[Any], bool]) -> bool:
            with contextlib.suppress(RedisError), Redis(HOST, port) as client:
                return condition(client)
            return False

        ports = [free_port() for _ in range(6)]
        plain = ['save ""', "repl-diskless-sync-delay 0"]
        primary = start(ports[0], plain)
        for port in ports[1:3]:
            start(port, [*plain, f"replicaof {HOST} {ports[0]}"])
        wait_for("replicas", lambda: holds(ports[0], lambda one: "slave1" in one.info("replication")))
        watch = [f"sentinel monitor s0 {HOST} {ports[0]} 2"]
        for port in ports[3:]:
            start(port, [*watch, f"sentinel down-after-milliseconds s0 {FAILOVER_AFTER_MS}"], "--sentinel")

        def knows_all(client: Any) -> bool:
            found = client.sentinel_master("s0")
            return bool(found["num-slaves"] == found["num-other-sentinels"] == 2)

        wait_for("the Sentinels", lambda: all(holds(port, knows_all) for port in ports[3:]))
        yield primary, [(HOST, port) for port in ports[3:]]
