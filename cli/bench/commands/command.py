"""`shmcache bench commands`: single commands, here and at whoever else could carry them out, all on the same cores and in turns."""

import contextlib
import os
import sys
from collections.abc import Iterator
from functools import partial
from typing import Annotated, Any

import typer

import shmcache

from ...common.options import Json
from ..common import temporary
from ..common.contest import PEERS
from ..common.cores import on_cores
from ..common.launcher import PeerMissing, Process
from ..common.peers import lmdb_store, redis_server
from ..common.plot import Plot
from ..common.region import VALUE
from ..common.results import Libraries, Row, chosen_rows, emit, missing
from ..common.samples import IDLE_S, Call
from ..common.turns import ROUNDS, Calls, in_turns
from . import groups

CORES = 2
KEY = b"k" * 16

ROWS = ("set", "idle", "crowded", "get")
SECONDS = 0.3
GROUP_SECONDS = 0.5
GROUP_ROUNDS = 3
_ROWS_HELP = (
    f"Rows to measure, comma-separated: {', '.join(ROWS)}, or the groups {', '.join(groups.GROUPS)}. GROUP:NAME selects one row of a group. "
    + " ".join(f"In {group}: {', '.join(names)}." for group, names in groups.GROUPS.items() if len(names) > 1)
)


def commands(
    rows: Annotated[str, typer.Option("--rows", help=_ROWS_HELP)] = ",".join((*ROWS, *groups.GROUPS)),
    seconds: Annotated[
        float | None,
        typer.Option("--seconds", help=f"Seconds per row, round and peer: by default {SECONDS}, and {GROUP_SECONDS} in the groups.", min=0.001, max=60),
    ] = None,
    rounds: Annotated[int, typer.Option("--rounds", help=f"Rounds per row in the groups. Other rows have {ROUNDS}.", min=1, max=100)] = GROUP_ROUNDS,
    pipelines: Annotated[str, typer.Option("--pipelines", help="Pipeline depths of the group port: 1, 16 or both.")] = "1,16",
    libraries: Libraries = None,
    as_json: Json = False,
    plot: Plot = None,
) -> None:
    """Compare commands, job queues and client calls with Redis, Valkey and other peers, in alternating rounds."""
    chosen = chosen_rows(rows.replace("redis", "port"), (*ROWS, *groups.NAMES))  # an earlier name
    depths = [int(depth) for depth in chosen_rows(pipelines, ("1", "16"))]
    settings = groups.Settings(seconds or GROUP_SECONDS, rounds, depths, libraries)
    found = []
    # Every process that is started has the same cores.
    with on_cores(sorted(os.sched_getaffinity(0))[-CORES:]):
        if set(chosen) & set(ROWS):
            with contextlib.ExitStack() as running:
                found += _run(running, chosen, seconds or SECONDS)
        found += groups.run(chosen, settings)
    about: dict[str, object] = {"benchmark": "commands", "seconds": seconds or SECONDS, "group_seconds": settings.seconds, "group_rounds": rounds}
    emit(about, "commands", found, as_json, plot)


def _run(running: contextlib.ExitStack, chosen: list[str], seconds: float) -> list[Row]:
    name = running.enter_context(temporary.instance(memory=256 << 20))
    client = running.enter_context(shmcache.connect(f"shm://{name}"))
    sets: Calls = {"shmcache": partial(client.set, KEY, VALUE)}
    gets: Calls = {"shmcache": partial(client.get, KEY)}
    rows = []
    for server in PEERS:
        try:
            peer = running.enter_context(redis_server("127.0.0.1", name=server))
        except PeerMissing as reason:
            rows.append(missing("all", server, str(reason)))
            continue
        sets[f"redis-py, {server}"] = partial(peer.client.set, KEY, VALUE)
        gets[f"redis-py, {server}"] = partial(peer.client.get, KEY)
    try:
        sets["LMDB, commit"], gets["LMDB"] = running.enter_context(_lmdb())
    except PeerMissing as reason:
        rows.append(missing("SET, GET", "LMDB", str(reason)))
    for call in sets.values():
        call()
    if "set" in chosen:
        rows += in_turns("SET of 64 bytes", "<= 1.5", sets, seconds)
    if "idle" in chosen:
        rows += in_turns("SET after 1 ms idle", "<= 12", sets, seconds, IDLE_S)
    if "crowded" in chosen:
        with contextlib.ExitStack() as busy:
            for core in os.sched_getaffinity(0):
                os.sched_setaffinity(busy.enter_context(Process(sys.executable, "-c", "while True: pass")).pid, {core})
            rows += in_turns("SET while all cores are busy", "< redis-py", sets, seconds)
    if "get" in chosen:
        rows += in_turns("GET", "<= 0.17", gets, seconds)
    return rows


@contextlib.contextmanager
def _lmdb() -> Iterator[tuple[Call, Call]]:
    """A write with its commit, and a read, of a store in /dev/shm."""
    with lmdb_store() as store:

        def put() -> None:
            with store.begin(write=True) as writing:
                writing.put(KEY, VALUE)

        def get() -> Any:
            with store.begin() as reading:
                return reading.get(KEY)

        yield put, get
