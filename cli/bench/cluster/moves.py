"""`shmcache bench moves`: half of the slots move to a new replica set, against Valkey's atomic migration."""

import random
import statistics
import sys
import time
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Annotated, Any, Final, NamedTuple

import typer

from ...common.options import Json
from ..common.launcher import HOST, WAIT_S_MAX, PeerMissing, one_interrupt, wait_for
from ..common.results import Row, chosen_rows, emit, missing
from .failover import Writer

if TYPE_CHECKING:
    from ..common.dataset import Dataset
    from .move_servers import TwoSets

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
    gb: Annotated[
        float,
        typer.Option(
            "--gb", help="Instead of --keys: the size of the data in shmcache's memory.", min=0, max=100_000
        ),
    ] = 0,
    kinds: Annotated[
        str,
        typer.Option(
            "--kinds", help="Values, each measured on its own: 64-json, 64-random, 1k-json, 1k-random."
        ),
    ] = "64-json",
    replicas: Annotated[int, typer.Option("--replicas", help="Replicas in each set.", min=0, max=2)] = 1,
    rounds: Annotated[int, typer.Option("--rounds", help="Alternating rounds.", min=1, max=100)] = 3,
    as_json: Json = False,
) -> None:
    """Compare moving half of the slots to a new set with Valkey 9's atomic slot migration. Needs etcd."""
    from ..common.dataset import KINDS, Dataset

    chosen, rows = chosen_rows(kinds, tuple(KINDS)), []
    with one_interrupt():
        for kind in chosen:
            data = Dataset.of_size(KINDS[kind], gb) if gb > 0 else Dataset(KINDS[kind], keys - keys % _BATCH)
            for row in _compare(data, replicas, rounds, kind):
                rows.append(replace(row, work=f"{kind}: {row.work}") if len(chosen) > 1 else row)
    size = f"{gb:g} GB" if gb > 0 else f"{data.keys:,} keys"
    about: dict[str, object] = {
        "benchmark": "moves",
        "keys": data.keys,
        "replicas": replicas,
        "rounds": rounds,
    }
    emit(about, f"slot moves, {size}, replicas per set: {replicas}", rows, as_json)


def _compare(data: "Dataset", replicas: int, rounds: int, label: str) -> list[Row]:
    """Raises NoMemory if shmcache's nodes do not fit."""
    from shmcache._engine import key_slot

    from ..common.dataset import NoMemory, require_memory
    from ..common.region import key_of
    from .move_servers import MOVED_SLOTS, shmcache_sets, valkey_sets

    def require(size_bytes: int) -> None:
        """The source keeps its keys until the target has half of them."""
        require_memory((replicas + 1) * size_bytes * 3 // 2, "both sets")

    require(data.size_bytes)
    moved = sum(key_slot(key_of(number)) < MOVED_SLOTS for number in range(data.keys))
    witness = next((key for key in data.sample if key_slot(key) < MOVED_SLOTS), None)
    if witness is None:
        raise typer.BadParameter("too few keys would move: raise --keys or --gb")
    clusters: dict[str, Any] = {
        "etcd": partial(shmcache_sets, memory_bytes=data.memory_limit),
        _PEER: valkey_sets,
    }
    found: dict[str, list[_Result]] = {name: [] for name in clusters}
    absent: dict[str, str] = {}
    try:
        require(data.peer_bytes)
    except NoMemory as error:
        absent[_PEER] = str(error)
    for _ in range(rounds):
        for name, cluster in clusters.items():
            if absent.keys().isdisjoint(("etcd", name)):
                try:
                    with cluster(replicas, _timeout_s(data)) as sets:
                        found[name].append(one := _measure(sets, data, moved, witness))
                    text = f"moved in {one.seconds:.2f} s; slowest call: {one.slowest_ms:,.0f} ms"
                    print(f"{label}, {_PEER if name == _PEER else 'shmcache'}: {text}", file=sys.stderr)
                except PeerMissing as error:
                    absent[name] = str(error)
    rows = [] if "etcd" in absent else _rows(*found.values())
    return rows + [missing("all", name, reason) for name, reason in absent.items()]


def _timeout_s(data: "Dataset") -> float:
    """Of each step."""
    return WAIT_S_MAX * (1 + data.size_bytes / 2**30)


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
        row("slowest call during the move", "ms", "<= 100", "slowest_ms", note),
    ]


def _measure(sets: "TwoSets", data: "Dataset", moved: int, witness: bytes) -> _Result:
    """The time ends when the target serves `witness`. The client also sees the source delete its keys."""
    import redis

    from .move_servers import ask

    def wait(what: str, find: Callable[[], object]) -> None:
        wait_for(what, find, timeout_s=_timeout_s(data))

    data.fill(sets.source)
    sets.await_replicas()
    pairs = list(data.sample.items())
    cluster: Any = redis.RedisCluster
    with cluster(HOST, sets.source) as client:
        writer = Writer(lambda: client.set(*random.choice(pairs)), Exception)
        with writer.running():
            began = time.monotonic()
            sets.start_move()
            wait("the move", lambda: ask(sets.target, "EXISTS", witness))
            seconds = time.monotonic() - began
            for port, count in ((sets.target, moved), (sets.source, data.keys - moved)):
                wait(f"a set to have {count} keys", lambda: ask(port, "DBSIZE") == count)  # noqa: B023
            sets.await_replicas()
            writer.await_write(time.monotonic())
    slowest_s = max(end - start for start, end in writer.calls if end > began)
    return _Result(seconds, slowest_s * 1000, len(writer.failures))
