"""The replica sets of `shmcache bench failover`: shmcache with etcd, and Redis with Sentinel."""

import contextlib
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Final, TypeVar

import psutil
import urllib3

from shmcache.errors import ShmcacheError, Unavailable
from shmcache.limits import FAILOVER_AFTER_MS
from shmcache.protocol.shm.cluster import ClusterRegion, Memory
from shmcache.protocol.wire import control
from shmcache.server.common.paths import ipc_endpoint
from shmcache.server.supervisor.regions import purge, supervisor_alive

from .peers import free_port, program

HOST: Final = "127.0.0.1"
_WAIT_S_MAX: Final = 120.0
_Found = TypeVar("_Found")


def wait_for(what: str, find: Callable[[], _Found | None]) -> _Found:
    """Raises Unavailable."""
    until = time.monotonic() + _WAIT_S_MAX
    while not (found := find()):
        if time.monotonic() > until:
            raise Unavailable(f"the benchmark has waited {_WAIT_S_MAX:g} s for {what}")
        time.sleep(0.02)
    return found


class Server:
    """A process tree that can be started again."""

    def __init__(self, command: list[str], log: Path) -> None:
        self._command, self.log = command, log
        self.process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(
                self._command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True
            )

    def processes(self) -> list[psutil.Process]:
        if self.process is None:
            return []
        root = psutil.Process(self.process.pid)
        return [root, *root.children(recursive=True)]

    def freeze(self) -> None:
        """Like a dead host, it closes no connection."""
        for process in self.processes():
            process.suspend()

    def end(self, number: signal.Signals = signal.SIGKILL) -> None:
        if self.process is not None:
            processes = self.processes()
            self.process.send_signal(number)
            self.process.wait()
            wait_for("a server to end", lambda: not any(map(_runs, processes)))
            self.process = None


def _runs(process: psutil.Process) -> bool:
    with contextlib.suppress(psutil.Error):
        return bool(process.status() != psutil.STATUS_ZOMBIE)
    return False


class Node(Server):
    def __init__(self, folder: Path, letter: str, *words: str) -> None:
        self.name, self._folder = f"bench-{os.getpid()}-{letter}", folder
        self.address = f"{HOST}:{free_port(HOST)}"
        options = [f"--name={self.name}", f"--listen=tcp://{self.address}", f"--runtime-dir={folder}"]
        options += [f"--lost-writes-folder={folder}", *words]
        super().__init__([sys.executable, "-P", "-m", "shmcache.server", *options], folder / f"{letter}.log")

    def call(self, name: str, **arguments: Any) -> Any:
        return control.call(ipc_endpoint(self._folder, self.name, "agent"), name, arguments, 5.0)

    def memory(self) -> Memory:
        with contextlib.suppress(ShmcacheError), contextlib.closing(ClusterRegion.open(self.name)) as region:
            return region.memory()
        return Memory()

    def resp_port(self) -> int:
        return int(self.memory().node.resp.rpartition(":")[2])

    def remove(self) -> None:
        """End it, and discard its data."""
        self.end()
        # A child that was being forked holds the supervisor's lock a moment longer.
        wait_for("a node to end", lambda: not supervisor_alive(self.name))
        purge(self.name)


def settled(nodes: list[Node]) -> Node:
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

    return wait_for("a primary with a standby", find)


class EtcdMember(Server):
    def __init__(self, folder: Path, number: int, peers: list[str]) -> None:
        self.url, peer = f"http://{HOST}:{free_port(HOST)}", peers[number]
        members = ",".join(f"e{other}={url}" for other, url in enumerate(peers))
        words = [f"--name=e{number}", f"--data-dir={folder}/e{number}", f"--initial-cluster={members}"]
        words += [f"--listen-client-urls={self.url}", f"--advertise-client-urls={self.url}"]
        words += [f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}"]
        # As in docs/operations/cluster.md.
        words += ["--heartbeat-interval=50", "--election-timeout=500"]
        super().__init__([program("etcd"), *words], folder / f"e{number}.log")

    def role(self) -> str:
        """Either "leader" or "follower"; empty while it knows no leader."""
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
        peers = [f"http://{HOST}:{free_port(HOST)}" for _ in range(count)]
        members = [EtcdMember(folder, number, peers) for number in range(count)]
        for member in members:
            stack.callback(member.end)
            member.start()
        etcd_leader(members)
        yield folder, members


@contextlib.contextmanager
def shmcache_set(count: int = 3, *options: str) -> Iterator[tuple[list[Node], list[EtcdMember]]]:
    """Nodes with default options, and three etcd members. Raises PeerMissing, Unavailable."""
    with etcd_members(3) as (folder, members), contextlib.ExitStack() as stack:
        words = ["--cluster=bench", "--replica-set=s0", f"--etcd={','.join(one.url for one in members)}"]
        nodes = [Node(folder, letter, f"--node-name={letter}", *words, *options) for letter in "abc"[:count]]
        for node in nodes:
            stack.callback(node.remove)
            node.start()
        yield nodes, members


@contextlib.contextmanager
def sentinel_set(name: str) -> Iterator[tuple[Server, list[tuple[str, int]]]]:
    """A primary of `name` (redis-server or valkey-server), two replicas and three Sentinels.

    Yields the primary and the Sentinels' addresses. Their timeout is shmcache's default, not their own 30 s.
    """
    from redis import Redis, RedisError

    server = program(name)
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="shmcache-bench-")))

        def start(port: int, lines: list[str], *words: str) -> Server:
            path = folder / f"{port}.conf"
            path.write_text("\n".join([f"port {port}", f"bind {HOST}", f'dir "{folder}"', *lines, ""]))
            started = Server([server, str(path), *words], folder / f"{port}.log")
            stack.callback(started.end)
            started.start()
            return started

        def holds(port: int, condition: Callable[[Any], bool]) -> bool:
            with contextlib.suppress(RedisError), Redis(HOST, port) as client:
                return condition(client)
            return False

        ports = [free_port(HOST) for _ in range(6)]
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
