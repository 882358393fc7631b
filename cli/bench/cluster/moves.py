"""`shmcache bench moves`: half of the slots move to a new replica set, against Valkey's atomic migration."""

import random
import statistics
import time
from typing import TYPE_CHECKING, Annotated, Any, Final, NamedTuple

import typer

from ...common.options import Json
from ..common import load
from ..common.launcher import HOST, PeerMissing, wait_for
from ..common.results import Row, emit, missing
from .failover import Writer

if TYPE_CHECKING:
    from .move_servers import TwoSets

_VALUE: Final = "v" * 64
_BATCH: Final = 100
_PEER: Final = "valkey-server"


class _Result(NamedTuple):
    seconds: float
    slowest_ms: float
    failures: int


def moves(
    keys: Annotated[
        int, typer.Option("--keys", "-n", help="Keys, of which half move.", min=_BATCH)
    ] = 2_000_000,
    replicas: Annotated[int, typer.Option("--replicas", help="Replicas in each set.", min=0, max=2)] = 1,
    rounds: Annotated[int, typer.Option("--rounds", help="Alternating rounds.", min=1, max=100)] = 3,
    as_json: Json = False,
) -> None:
    """Compare moving half of the slots to a new set with Valkey 9's atomic slot migration. Needs etcd."""
    from .move_servers import shmcache_sets, valkey_sets

    keys -= keys % _BATCH
    clusters = {"etcd": shmcache_sets, _PEER: valkey_sets}
    found: dict[str, list[_Result]] = {name: [] for name in clusters}
    absent: dict[str, str] = {}
    for _ in range(rounds):
        for name, cluster in clusters.items():
            if absent.keys().isdisjoint(("etcd", name)):
                try:
                    with cluster(replicas) as sets:
                        found[name].append(_measure(sets, keys))
                except PeerMissing as error:
                    absent[name] = str(error)
    rows = [] if "etcd" in absent else _rows(*found.values())
    rows += [missing("all", name, reason) for name, reason in absent.items()]
    about: dict[str, object] = {"benchmark": "moves", "keys": keys, "replicas": replicas, "rounds": rounds}
    emit(about, f"slot moves, {keys:,} keys, replicas per set: {replicas}", rows, as_json)


def _rows(ours: list[_Result], theirs: list[_Result]) -> list[Row]:
    def row(work: str, unit: str, target: str, field: str, note: str = "") -> Row:
        value = statistics.median(getattr(one, field) for one in ours)
        if not theirs:
            return Row(work, value, unit, target, note=note)
        peer = statistics.median(getattr(one, field) for one in theirs)
        return Row(work, value, unit, target, _PEER, peer, round(peer / value, 2), note=note)

    note = f"{sum(one.failures for one in ours)} failed calls"
    note += f", the peer {sum(one.failures for one in theirs)}" if theirs else ""
    return [
        row("moving half of the keys", "s", ">= 1x", "seconds"),
        row("slowest call during the move", "ms", "<= 500", "slowest_ms", note),
    ]


def _measure(sets: "TwoSets", keys: int) -> _Result:
    """The time ends when the target serves the slots. The client also sees the source delete its keys."""
    import redis

    from shmcache._engine import key_slot

    from .move_servers import MOVED_SLOTS, ask

    _fill(sets.source, keys)
    sets.await_replicas()
    moved = [number for number in range(keys) if key_slot(_key(number)) < MOVED_SLOTS]
    cluster: Any = redis.RedisCluster
    with cluster(HOST, sets.source) as client:
        writer = Writer(lambda: client.set(_key(random.randrange(keys)), _VALUE), Exception)
        with writer.running():
            began = time.monotonic()
            sets.start_move()
            wait_for("the move", lambda: ask(sets.target, "EXISTS", _key(moved[0])))
            seconds = time.monotonic() - began
            for port, count in ((sets.target, len(moved)), (sets.source, keys - len(moved))):
                wait_for(f"a set to have {count} keys", lambda: ask(port, "DBSIZE") == count)  # noqa: B023
            sets.await_replicas()
            writer.await_write(time.monotonic())
    slowest_s = max(end - start for start, end in writer.calls if end > began)
    return _Result(seconds, slowest_s * 1000, len(writer.failures))


def _key(number: int) -> str:
    return f"key:{number:012}"


def _fill(port: int, keys: int) -> None:
    batch = load.encode([["SET", _key(0), _VALUE]]).replace(b"0" * 12, b"%012d") * _BATCH
    packets = [batch % tuple(range(first, first + _BATCH)) for first in range(0, keys, _BATCH)]
    with load.connections(port, 4) as sockets:
        load.drive(sockets, packets, _BATCH, len(packets))
