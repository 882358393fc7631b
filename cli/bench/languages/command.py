"""`shmcache bench languages`: each Redis client with libshmcache, against the same client without it."""

import contextlib
import dataclasses
import statistics
import subprocess
import tempfile
from pathlib import Path
from typing import Annotated, Final, NamedTuple

import typer

from ...common.options import Json
from ..common import temporary
from ..common.contest import PEERS, RunFailed
from ..common.launcher import PeerMissing
from ..common.peers import library, redis_server
from ..common.plot import Plot
from ..common.results import Row, chosen_rows, emit, missing
from ..common.timing import percentiles
from ..common.turns import ratio
from .clients import CLIENTS
from .python_client import KEYS, VALUE

_PORT: Final = "shmcache's port alone"


class Work(NamedTuple):
    title: str
    target: str
    commands: int
    """In one timed call."""
    reads: int


WORKS: Final = {
    "get": Work("GET", ">= 10x", 1, 1),
    "mget": Work("MGET of 10", ">= 4x", 1, 1),
    "mix": Work("90 % GET, 10 % SET", ">= 3x", 10, 9),
    "set": Work("SET, which is sent", ">= 0.95x the port", 1, 0),
}


def languages(
    rows: Annotated[str, typer.Option("--rows", help="Clients to measure, comma-separated.")] = ",".join(
        CLIENTS
    ),
    calls: Annotated[
        int, typer.Option("--calls", help="Commands per round and server.", min=10, max=10**6)
    ] = 500,
    rounds: Annotated[int, typer.Option("--rounds", help="Rounds per row.", min=1, max=1000)] = 20,
    as_json: Json = False,
    plot: Plot = None,
) -> None:
    """Compare Redis clients that read from shared memory with the same clients at Redis and Valkey."""
    chosen, found = chosen_rows(rows, tuple(CLIENTS)), []
    with contextlib.ExitStack() as running:
        folder = Path(running.enter_context(tempfile.TemporaryDirectory()))
        try:
            redis = library("redis", "redis-py")
        except PeerMissing as reason:
            raise typer.BadParameter(str(reason)) from None
        sockets = {_PORT: str(folder / "shmcache.sock")}
        running.enter_context(temporary.instance(resp=f"unix://{sockets[_PORT]}"))
        for name in PEERS:
            try:
                sockets[name] = running.enter_context(redis_server(name=name)).path
            except PeerMissing as reason:
                found.append(missing("all", name, str(reason)))
        for path in sockets.values():
            with redis.Redis(unix_socket_path=path) as client:
                client.mset(dict.fromkeys(KEYS, VALUE))
        for name in chosen:
            try:
                found += _measure(name, CLIENTS[name](folder), sockets, calls, rounds)
            except PeerMissing as reason:
                found.append(Row(name, None, "", note=f"skipped: {reason}"))
            except (RunFailed, BrokenPipeError) as error:
                found.append(Row(name, None, "", note=f"failed: {error}"))
    emit({"benchmark": "languages", "calls": calls, "rounds": rounds}, "languages", found, as_json, plot)


def _measure(client: str, command: list[str], sockets: dict[str, str], calls: int, rounds: int) -> list[Row]:
    targets, rows = ["", *sockets], []
    with subprocess.Popen(
        [*command, sockets[_PORT], *sockets.values()],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as program:

        def run(target: str, work: str) -> tuple[int, list[float]]:
            """The local reads so far, and the nanoseconds per command."""
            assert program.stdin is not None and program.stdout is not None
            print(targets.index(target), work, calls // WORKS[work].commands, file=program.stdin, flush=True)
            if not (words := program.stdout.readline().split()) or not words[0].isdecimal():
                raise RunFailed(f"the program has ended with {program.wait()}")
            return int(words[0]), [int(word) / WORKS[work].commands for word in words[1:]]

        for name, work in WORKS.items():
            among = [target for target in targets if target != _PORT or not work.reads]
            before = max(run(target, name)[0] for target in among)
            times: dict[str, list[list[float]]] = {target: [] for target in among}
            for turn in range(rounds):
                for target in among[:: -1 if turn % 2 else 1]:
                    local, samples = run(target, name)
                    times[target].append(samples)
            reads = rounds * (calls // work.commands) * work.reads
            note = f"{(local - before) / reads:.1%} of the reads were local" if reads else ""
            rows += _rows(Row(f"{client}: {work.title}", None, "us", work.target, note=note), times)
    return rows


def _rows(head: Row, times: dict[str, list[list[float]]]) -> list[Row]:
    """One for each peer. `times`: by target and round; our target has no name."""
    medians = {target: list(map(statistics.median, blocks)) for target, blocks in times.items()}
    spread = {
        target: percentiles([int(one) for block in blocks for one in block])
        for target, blocks in times.items()
    }
    ours = dataclasses.replace(head, value=spread[""].p50_us, p99_us=spread[""].p99_us)
    return [
        dataclasses.replace(
            ours,
            peer=peer,
            peer_value=spread[peer].p50_us,
            peer_p99_us=spread[peer].p99_us,
            ratio=ratio(medians[peer], medians[""]),
        )
        for peer in times
        if peer
    ] or [ours]
