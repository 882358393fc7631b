"""Runs the chosen work on one server, and reports each result on stderr as it comes."""

import sys
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Final

from ..common.dataset import GB, Dataset, NoMemory, require_memory
from ..common.launcher import PeerMissing
from ..common.timing import Percentiles
from .operations import Cost, Run
from .servers import Ours, Peer

OURS: Final = "shmcache"
PEERS: Final = {"redis": "Redis", "valkey": "Valkey"}
OPERATIONS: Final = {"snapshot": "snapshot", "restore": "restore", "aof": "AOF replay", "sync": "full sync"}
"""The titles by the names in `--rows`."""


@dataclass(slots=True)
class Measured:
    """The results of one server for one data set."""

    title: str
    memory_bytes: int = 0
    workers: int = 0
    costs: dict[str, Cost] = field(default_factory=dict)
    """By the names of OPERATIONS."""
    sets: tuple[Percentiles, Percentiles] | None = None
    """Before and during a full sync."""
    snapshot_s: dict[int, float] = field(default_factory=dict)
    """By the number of shards."""
    absence: str = ""
    """Why the other results are missing."""


def measure(name: str, data: Dataset, work: Collection[str], parent: Path | None, label: str) -> Measured:
    """`name` is OURS or one of PEERS. Raises WrongData, Unavailable, OSError."""
    is_ours, found = name == OURS, Measured(PEERS.get(name, name))

    def say(text: str) -> None:
        print(f"{label}, {found.title}: {text}", file=sys.stderr, flush=True)

    def record(operation: str, call: Callable[[], Cost]) -> None:
        cost = found.costs[operation] = call()
        per_gb = GB / data.size_bytes
        cpu = " + ".join(f"{end.total * per_gb:.2f}" for end in cost.ends)
        if is_ours:
            cpu += f" (serial: {' + '.join(f'{end.serial * per_gb:.2f}' for end in cost.ends)})"
        say(f"{OPERATIONS[operation]} in {cost.seconds:.2f} s; CPU s per GB: {cpu}")

    try:
        require_memory(data.size_bytes if is_ours else data.peer_bytes, "a server")
        with Run(found.title, Ours if is_ours else partial(Peer, f"{name}-server"), data, parent) as run:
            record("aof", run.replay)
            found.memory_bytes = run.server.memory_bytes()
            found.workers = run.server.workers if is_ours else 1
            compares_shards = is_ours and "shards" in work
            if compares_shards or "snapshot" in work or "restore" in work:
                record("snapshot", run.snapshot)
                # This also checks the snapshot.
                record("restore", run.restore)
            try:
                if "sync" in work:
                    record("sync", run.sync)
                if "latency" in work:
                    calm, during = found.sets = run.latency()
                    say(f"SET p99 {calm.p99_us:,.0f} us, during a full sync {during.p99_us:,.0f} us")
            except NoMemory as error:
                found.absence = str(error)
                say(found.absence)
            for shards in (2, 1) if compares_shards else ():
                if shards != run.server.workers:
                    run.restore(workers=shards)
                found.snapshot_s[shards] = run.snapshot().seconds
                say(f"snapshot with --workers {shards} in {found.snapshot_s[shards]:.2f} s")
    except (NoMemory, PeerMissing) as error:
        if is_ours:
            raise
        found.absence = str(error)
        say(found.absence)
    return found
