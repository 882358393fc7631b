"""The rows `workers`: how the cost of writes at the Redis port grows with the number of workers."""

import dataclasses
from collections import Counter
from typing import Final

import psutil

from shmcache.protocol.wire import control

from ..common import temporary
from ..common.contest import OURS, Server
from ..common.launcher import HOST, free_port
from ..common.results import Row
from . import port_rows

COUNTS: Final = ("2", "16", "64")
_PIPELINES: Final = {"set": 16, "mset": 1, "eval2": 1}


def cross_counts(instance: str) -> Counter[str]:
    counts = Counter[str]()
    for shard in temporary.snapshot_of(instance).shards:
        stats = control.call(shard.endpoints[0], "stats", {}, 30)
        counts.update({name: value for name, value in stats.items() if name.startswith("cross_")})
    return counts


def per_transaction(counts: Counter[str]) -> str:
    if not (total := counts["cross_transactions"]):
        return ""
    trips, locks, twice = (
        counts[f"cross_{name}"] / total for name in ("round_trips", "locks", "second_prepares")
    )
    return f"a round has {trips:.1f} round trips and {locks:.1f} locks; {twice:.0%} prepare twice"


def rows(among: list[Server], workers: int, seconds: float, rounds: int) -> list[Row]:
    port, found = free_port(), []
    with temporary.instance(label="-workers", workers=workers, resp=f"{HOST}:{port}") as name:
        ours = Server(OURS, port, f"shm://{name}", psutil.Process(temporary.snapshot_of(name).supervisor_pid))
        servers = [ours if server.name == OURS else server for server in among]
        for work, pipeline in _PIPELINES.items():
            before = cross_counts(name)
            measured = port_rows.port(servers, port_rows.WORKS[work], [pipeline], seconds, rounds, {})
            counted = "" if work == "set" else per_transaction(cross_counts(name) - before)
            for row in measured:
                note = "; ".join(filter(None, (row.note, counted)))
                found.append(
                    dataclasses.replace(row, work=f"{row.work}, {workers} workers", target="", note=note)
                )
    return found
