"""`shmcache bench sets`: what a request costs in a cluster of several replica sets, against one set."""

import contextlib
import itertools
from collections.abc import Iterator
from typing import Annotated, Any, Final

import typer

import shmcache
from shmcache._engine import key_slot

from ...common.options import Json
from ..calls.against import interval_row
from ..common import load, temporary
from ..common.contest import Server
from ..common.launcher import PeerMissing
from ..common.results import Row, emit, missing
from .failover import in_turns
from .failover_servers import Node, shmcache_cluster

SETS: Final = (4, 8)
_KEYS: Final = 500
_VALUE: Final = "v" * 64
_PIPELINE: Final = 16


def sets(
    rounds: Annotated[int, typer.Option("--rounds", help="Alternating rounds.", min=2, max=1000)] = 10,
    requests: Annotated[
        int, typer.Option("--requests", help="Requests per round and node.", min=_PIPELINE, max=10**9)
    ] = 320_000,
    as_json: Json = False,
) -> None:
    """Compare the cost of a request with 1, 4 and 8 replica sets. Needs etcd."""
    try:
        rows = [row for count in SETS for row in _server_cpu(count, rounds, requests)]
        rows += [_local_get(rounds, workers) for workers in (2, 1)]
    except PeerMissing as error:
        rows = [missing("all", "etcd", str(error))]
    emit({"benchmark": "sets", "rounds": rounds}, f"replica sets, {rounds} rounds", rows, as_json)


@contextlib.contextmanager
def _cluster(count: int, **options: Any) -> Iterator[list[Node]]:
    """One node per set. Replicas on this host would only add their own cost to both sides."""
    sets = {f"{count}s{number}": f"s{number}" for number in range(count)}
    with shmcache_cluster(sets, 1, initial_sets=",".join(sets.values()), **options) as (nodes, _):
        yield nodes


def _own_keys(node: Node) -> list[str]:
    memory, keys = node.memory(), (f"key:{number:012}" for number in itertools.count())
    own = (key for key in keys if memory.owners.by_slot[key_slot(key)] == memory.set)
    return list(itertools.islice(own, _KEYS))


def _cpu_us(nodes: list[Node], command: str, requests: int) -> float:
    """Per request, of all processes of the node that gets it. Each node in turn gets all requests."""
    count, used = max(1, requests // _PIPELINE), 0.0
    words, lines = ([_VALUE], _PIPELINE) if command == "SET" else ([], 2 * _PIPELINE)
    for node in nodes:
        keys, server = _own_keys(node), Server("", node.resp_port(), "", node.processes()[0])
        packets = [
            load.encode([[command, key, *words] for key in keys[at : at + _PIPELINE]]) for at in range(32)
        ]
        with load.connections(server.port, load.CLIENTS) as sockets:
            meter = server.cpu_meter()
            load.drive(sockets, packets, lines, max(count, len(packets)))
            used += meter() / max(count, len(packets))
    return used / len(nodes) / _PIPELINE


def _server_cpu(count: int, rounds: int, requests: int) -> list[Row]:
    options, rows = {"resp": "127.0.0.1:0", "resp_cluster": "true", "memory": "128MB"}, []
    with _cluster(count, **options) as several, _cluster(1, **options) as one:
        for command in ("SET", "GET"):
            pairs = [
                (_cpu_us(several, command, requests), _cpu_us(one, command, requests)) for _ in range(rounds)
            ]
            rows.append(
                interval_row(f"server CPU per {command}, {count} sets", "time +10% at most", "1 set", pairs)
            )
    return rows


def _local_get(rounds: int, workers: int) -> Row:
    """Each round has new servers, whose speeds differ. With one worker, only a set needs a key's slot."""
    pairs = []
    for _ in range(rounds):
        with (
            _cluster(2, workers=workers) as (node, _),
            temporary.instance(workers=workers) as plain,
            shmcache.connect(f"shm://{node.name}") as ours,
            shmcache.connect(f"shm://{plain}") as theirs,
        ):
            keys = _own_keys(node)
            for client in (ours, theirs):
                client.mset(dict.fromkeys(keys, _VALUE))
            pairs.append(in_turns([(client.get, keys) for client in (ours, theirs)]))
    return interval_row(
        f"local GET of an own slot, workers: {workers}", "time +2% at most", "no cluster", pairs
    )
