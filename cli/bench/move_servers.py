"""Clusters for `shmcache bench moves`, of shmcache and of Valkey: a set with all slots and an empty one."""

import contextlib
import tempfile
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Final

from shmcache._engine import SLOT_COUNT
from shmcache.limits import CLIENT_TIMEOUT_S

from ..cluster.access import Access
from ..cluster.move_requests import Request, add_set, move_slots
from ..cluster.move_runs import MoveRun
from ..cluster.survey import Survey
from .failover_servers import HOST, Node, Server, etcd_members, settled, wait_for
from .peers import PeerMissing, free_port, program

MOVED_SLOTS: Final = SLOT_COUNT // 2
"""The first so many move."""


@dataclass(frozen=True, slots=True)
class TwoSets:
    source: int
    """The Redis port of that set's primary."""
    target: int
    start_move: Callable[[], object]
    await_replicas: Callable[[], object]


def ask(port: int, *words: object) -> Any:
    """The reply as it came; None for an error."""
    from redis import Connection, RedisError

    connect: Any = Connection
    connection = connect(HOST, port, decode_responses=True)
    try:
        connection.send_command(*words)
        return connection.read_response()
    except RedisError:
        return None
    finally:
        connection.disconnect()


@contextlib.contextmanager
def shmcache_sets(replicas: int) -> Iterator[TwoSets]:
    """Raises PeerMissing, Unavailable."""
    with etcd_members(1) as (folder, (etcd,)), contextlib.ExitStack() as stack:
        words = ["--cluster=bench", f"--etcd={etcd.url}", "--resp=127.0.0.1:0", "--resp-cluster=true"]
        sets: dict[str, list[Node]] = {"s0": [], "s1": []}
        for name, nodes in sets.items():
            for member in (name + letter for letter in "abc"[: replicas + 1]):
                node = Node(
                    folder,
                    member,
                    f"--node-name={member}",
                    f"--replica-set={name}",
                    "--initial-sets=s0",
                    *words,
                )
                nodes.append(node)
                stack.callback(node.remove)
                node.start()
                wait_for("a start", lambda: "is ready" in node.log.read_text())  # noqa: B023

        def primaries() -> list[Node]:
            return [settled(nodes) if replicas else nodes[0] for nodes in sets.values()]

        source, target = primaries()
        access = Access(None, {"cluster": "bench", "etcd": etcd.url}, CLIENT_TIMEOUT_S)
        stack.callback(access.close)

        def queue(request: Callable[[Survey], Request]) -> None:
            MoveRun(access, request).queue(is_plan=False, checks_memory=True)

        queue(partial(add_set, name="s1", has_slots=False))
        move = partial(move_slots, ranges=f"0-{MOVED_SLOTS - 1}", target="s1")
        yield TwoSets(source.resp_port(), target.resp_port(), partial(queue, move), primaries)


@contextlib.contextmanager
def valkey_sets(replicas: int) -> Iterator[TwoSets]:
    """Raises PeerMissing, Unavailable."""
    path = program("valkey-server")
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="shmcache-bench-")))
        ports: list[int] = []
        for _ in range(2 * (replicas + 1)):
            port, bus = free_port(HOST), free_port(HOST)
            words = f"--port {port} --cluster-port {bus} --bind {HOST} --cluster-enabled yes"
            words += (
                f" --cluster-config-file {port}.conf --dbfilename {port}.rdb --repl-diskless-sync-delay 0"
            )
            server = Server(
                [path, *words.split(), "--dir", str(folder), "--save", ""], folder / f"{port}.log"
            )
            stack.callback(server.end)
            server.start()
            wait_for("Valkey", lambda: ask(port, "PING"))  # noqa: B023
            ports.append(port)
            ask(ports[0], "CLUSTER", "MEET", HOST, port, bus)
        source, target, *followers = ports
        if ask(source, "CLUSTER", "GETSLOTMIGRATIONS") is None:
            raise PeerMissing("valkey-server is older than 9.0, and has no atomic slot migration")
        ids = [ask(port, "CLUSTER", "MYID") for port in (source, target)]
        ask(source, "CLUSTER", "ADDSLOTSRANGE", 0, SLOT_COUNT - 1)
        for number, port in enumerate(followers):
            wait_for("a replica", lambda: ask(port, "CLUSTER", "REPLICATE", ids[number % 2]))  # noqa: B023

        def is_settled() -> bool:
            for port in (source, target):
                _, _, online = ask(port, "ROLE")
                if len(online) < replicas or any(
                    ask(int(one[1]), "DBSIZE") != ask(port, "DBSIZE") for one in online
                ):
                    return False
            return all("cluster_state:ok" in ask(port, "CLUSTER", "INFO") for port in ports)

        def start_move() -> None:
            words = "CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", 0, MOVED_SLOTS - 1, "NODE", ids[1]
            wait_for("the start of a migration", lambda: ask(source, *words))

        wait_for("Valkey's cluster", is_settled)
        wait_for("Valkey's nodes to meet", lambda: ids[1] in ask(source, "CLUSTER", "NODES"))
        yield TwoSets(source, target, start_move, lambda: wait_for("Valkey's replicas", is_settled))
