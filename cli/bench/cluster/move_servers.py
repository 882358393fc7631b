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

from ...cluster.access import Access
from ...cluster.move_requests import Request, add_set, move_slots
from ...cluster.move_runs import MoveRun
from ...cluster.survey import Survey
from ..common.launcher import HOST, PeerMissing, Process, free_port, program, wait_for
from .failover_servers import Node, settled, shmcache_cluster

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
def shmcache_sets(replicas: int, timeout_s: float, memory_bytes: int) -> Iterator[TwoSets]:
    """Raises PeerMissing, Unavailable."""
    sets = {name + letter: name for name in ("s0", "s1") for letter in "abc"[: replicas + 1]}
    options = {"resp": "127.0.0.1:0", "resp_cluster": "true", "memory": max(memory_bytes, 1 << 30)}
    cluster = shmcache_cluster(sets, 1, initial_sets="s0", **options)
    with cluster as (nodes, (etcd,)), contextlib.ExitStack() as stack:

        def primaries() -> list[Node]:
            halves = nodes[: replicas + 1], nodes[replicas + 1 :]
            return [settled(one, timeout_s) for one in halves] if replicas else nodes

        source, target = primaries()
        access = Access(None, {"cluster": "bench", "etcd": etcd.url}, CLIENT_TIMEOUT_S)
        stack.callback(access.close)

        def queue(request: Callable[[Survey], Request]) -> None:
            MoveRun(access, request).queue(is_plan=False, checks_memory=True)

        queue(partial(add_set, name="s1", has_slots=False))
        move = partial(move_slots, ranges=f"0-{MOVED_SLOTS - 1}", target="s1")
        yield TwoSets(source.resp_port(), target.resp_port(), partial(queue, move), primaries)


@contextlib.contextmanager
def valkey_sets(replicas: int, timeout_s: float) -> Iterator[TwoSets]:
    """Raises PeerMissing, Unavailable."""
    path = program("valkey-server")
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="shmcache-bench-")))
        ports: list[int] = []
        for _ in range(2 * (replicas + 1)):
            port, bus = free_port(), free_port()
            words = f"--port {port} --cluster-port {bus} --bind {HOST} --cluster-enabled yes"
            words += (
                f" --cluster-config-file {port}.conf --dbfilename {port}.rdb --repl-diskless-sync-delay 0"
            )
            command = path, *words.split(), "--dir", str(folder), "--save", ""
            stack.enter_context(Process(*command, kill=True, own_session=True))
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
        await_replicas = partial(wait_for, "Valkey's replicas", is_settled, timeout_s=timeout_s)
        yield TwoSets(source, target, start_move, await_replicas)
