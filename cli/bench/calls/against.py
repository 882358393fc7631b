"""`shmcache bench against`: this release's time per call as a ratio to that of another installed release.

Two processes of the same code differ by a few percent, through their memory layout and hash seeds. So the run
consists of independent pairs, each with new servers and clients. Within a pair the releases take turns every
few milliseconds, which cancels the machine's drift. The confidence interval is over the pairs.
"""

import contextlib
import json
import math
import os
import statistics
import subprocess
import sys
import tempfile
from collections import defaultdict
from collections.abc import Iterator
from enum import StrEnum
from pathlib import Path
from typing import Annotated, Any, Final

import psutil
import typer

import shmcache
from shmcache.errors import ConfigError, Unavailable
from shmcache.protocol.connections import curve

from ...common.options import Json
from ..bulk.usage import role_of
from ..common import temporary
from ..common.cores import on_cores
from ..common.launcher import free_port
from ..common.plot import Plot
from ..common.results import Row, emit
from .against_probe import FIRST_HIT
from .against_roles import role_times

TOLERANCE: Final = 1.03
_TURN_S: Final = 0.01
_FIRST_HIT_TURNS_MAX: Final = 2
"""Each of these turns starts a process."""
_CORES: Final = 2
_STUDENT_T: Final = {1: 12.71, 2: 4.30, 3: 3.18, 4: 2.78, 5: 2.57, 7: 2.36, 10: 2.23, 15: 2.13, 30: 2.04}
"""The 97.5 % quantile by degrees of freedom. Between two entries the wider one is used."""


class Durability(StrEnum):
    MEMORY = "memory"
    AOF = "aof"
    ACK = "ack"
    FULL = "full"
    PEERS = "peers"
    LARGE = "large"


class Tcp(StrEnum):
    PLAIN = "plain"
    CURVE = "curve"


def against(
    python: Annotated[
        Path, typer.Argument(help="Python interpreter with the other release.", exists=True, dir_okay=False)
    ],
    pairs: Annotated[
        int,
        typer.Option(
            "--pairs", help="Number of independent comparisons, each with new processes.", min=2, max=1000
        ),
    ] = 16,
    seconds: Annotated[
        float, typer.Option("--seconds", help="Seconds per call, release and pair.", min=0.001, max=60)
    ] = 0.15,
    pipelines: Annotated[
        Durability | None,
        typer.Option(
            "--pipelines",
            help="Compare pipelines on four workers instead: in memory, with `--aof always`, with `--ack 1`, "
            "of new keys in a full cache, with an active-active peer, or on large collections.",
        ),
    ] = None,
    roles: Annotated[
        bool, typer.Option("--roles", help="Compare cold starts, switchovers and promotions instead.")
    ] = False,
    tcp: Annotated[
        Tcp | None,
        typer.Option("--tcp", help="Compare round trips over TCP, and the router's CPU time, instead."),
    ] = None,
    as_json: Json = False,
    plot: Plot = None,
) -> None:
    """Compare local calls on strings, collections, `Cache` and Django with another shmcache release."""
    if sum(map(bool, (roles, pipelines, tcp))) > 1:
        raise ConfigError("use only one of --roles, --pipelines and --tcp")
    # Not resolved: a virtual environment's Python is a symbolic link.
    other = str(python.absolute())
    with on_cores(sorted(os.sched_getaffinity(0))[-_CORES:]):
        rows, about = _run_roles(other, pairs) if roles else _run(other, pairs, seconds, pipelines, tcp)
    if not as_json:
        ours, theirs = (f"{one['package']} (Python {one['python']})" for one in about)
        print(f"{ours}\nagainst {theirs}")
    emit(
        {"benchmark": "against", "releases": about},
        f"{pairs} pairs; a ratio above 1 is faster",
        rows,
        as_json,
        plot,
    )


def interval(ratios: list[float]) -> tuple[float, float, float]:
    """The geometric mean of independent ratios, between the ends of its 95 % confidence interval."""
    logs = [math.log(ratio) for ratio in ratios]
    quantile = _STUDENT_T[max(degrees for degrees in _STUDENT_T if degrees < len(logs))]
    mean, margin = statistics.fmean(logs), quantile * statistics.stdev(logs) / math.sqrt(len(logs))
    return math.exp(mean - margin), math.exp(mean), math.exp(mean + margin)


def interval_row(work: str, target: str, peer: str, pairs: list[tuple[float, float]]) -> Row:
    """Of independent pairs of microseconds: ours, and the peer's."""
    low, mean, high = interval([one / other for one, other in pairs])
    ours, theirs = map(statistics.median, zip(*pairs, strict=True))
    note = f"time {mean - 1:+.1%}, interval {low - 1:+.1%} to {high - 1:+.1%}"
    return Row(work, ours, "us", target, peer, theirs, round(1 / mean, 3), note=note)


def verdict(low: float, high: float) -> str:
    """Of an interval of this release's time over the other one's."""
    if high <= TOLERANCE:
        return "within the target"
    return "slower" if low > TOLERANCE else "undecided: use more --pairs"


class _Probe:
    """One release's client process (against_probe.py)."""

    def __init__(self, process: "subprocess.Popen[str]") -> None:
        assert process.stdin is not None and process.stdout is not None
        self._input, self._output = process.stdin, process.stdout
        self.about: dict[str, Any] = json.loads(self._answer())

    def _answer(self) -> str:
        if not (line := self._output.readline()):
            raise Unavailable("the benchmark's client exited unexpectedly")
        return str(line)

    def time_ns(self, call: str, seconds: float) -> float:
        print(call, seconds, file=self._input, flush=True)
        return float(self._answer())


def _prefix(python: str | None) -> tuple[str, ...]:
    """Neither the working directory nor PYTHONPATH may give one release the other's code."""
    path = "" if python else Path(shmcache.__path__[0]).parent
    return "env", "PYTHONSAFEPATH=1", f"PYTHONPATH={path}"


@contextlib.contextmanager
def _probe(python: str | None, pipelines: Durability | None, tcp: Tcp | None = None) -> Iterator[_Probe]:
    """A server and a client of the release in that Python; None: of this one."""
    prefix = _prefix(python)
    name = f"bench-{os.getpid()}-{'b' if python else 'a'}"
    python = python or sys.executable
    command = [*prefix, python, str(Path(__file__).with_name("against_probe.py")), f"shm://{name}"]
    options: dict[str, Any] = {"name": name, "workers": 1, "memory": 64 << 20, "pin": "false"}
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as running:
        if pipelines:
            command.append(f"{directory}/resp")
            options |= {"workers": 4, "memory": 256 << 20, "resp": f"unix://{command[-1]}"}
        if pipelines is Durability.FULL:
            command.append("full")
            options |= {"memory": 96 << 20}
        if pipelines is Durability.AOF:
            options |= {"data_dir": f"{directory}/data", "aof": "always"}
        if pipelines is Durability.ACK:
            options |= {"listen": "tcp://127.0.0.1:0", "ack": 1}
        if pipelines is Durability.PEERS:
            own, other = (f"tcp://127.0.0.1:{free_port()}" for _ in range(2))
            options |= {"listen": own, "peers": other, "node": 1}
            peer: dict[str, Any] = {"name": f"{name}-peer", "listen": other, "peers": own, "node": 2}
            running.enter_context(temporary.instance(prefix, python, **(options | peer | {"resp": ""})))
        query = ""
        if tcp or pipelines is Durability.MEMORY:
            options |= {"listen": "tcp://127.0.0.1:0"}
        if tcp is Tcp.CURVE:
            query = "?client_key={}&server_key={}".format(*curve.generate(Path(directory), "node"))
            options |= {"curve": "on", "keys": directory}
        running.enter_context(temporary.instance(prefix, python, **options))
        if pipelines is Durability.MEMORY:
            command.append(temporary.tcp_endpoint(name))
        children = psutil.Process(temporary.snapshot_of(name).supervisor_pid).children()
        if pipelines is Durability.LARGE:
            command += "large", *(str(child.pid) for child in children)
        if tcp:
            router = next(child for child in children if role_of(child) == "router")
            command[-1:] = temporary.tcp_endpoint(name) + query, str(router.pid)
        if pipelines is Durability.ACK:
            running.enter_context(
                temporary.replica_of(name, prefix, python, workers=1, memory=256 << 20, pin="false")
            )
        for one in (name, f"{name}-peer") if pipelines is Durability.PEERS else ():
            temporary.wait_caught_up(one)
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
            probe = _Probe(process)
            if not pipelines:
                pin(process.pid, name)
            yield probe


def pin(client_pid: int, instance: str) -> None:
    """A SET takes several times as long when the scheduler puts client and worker on one core."""
    cores = sorted(os.sched_getaffinity(0))
    os.sched_setaffinity(temporary.snapshot_of(instance).shards[0].owner_pid, {cores[0]})
    os.sched_setaffinity(client_pid, {cores[-1]})


def _run(
    other: str, pairs: int, seconds: float, pipelines: Durability | None, tcp: Tcp | None
) -> tuple[list[Row], list[dict[str, Any]]]:
    times: defaultdict[str, list[tuple[float, float, float]]] = defaultdict(list)
    for pair in range(pairs):
        with contextlib.ExitStack() as running:
            order = (other, None) if pair % 2 else (None, other)
            probes = {python: running.enter_context(_probe(python, pipelines, tcp)) for python in order}
            ours, theirs = probes[None], probes[other]
            for call in ours.about["calls"]:
                if call in theirs.about["calls"]:
                    times[call].append(_in_turns(call, ours, theirs, seconds))
    return [_row(call, found) for call, found in times.items()], [ours.about, theirs.about]


def _run_roles(other: str, pairs: int) -> tuple[list[Row], list[dict[str, Any]]]:
    with _probe(None, None) as ours, _probe(other, None) as theirs:
        about: list[dict[str, Any]] = [probe.about | {"calls": []} for probe in (ours, theirs)]
    times: defaultdict[str, list[tuple[float, float, float]]] = defaultdict(list)
    for storage in "memory", "aof":
        for pair in range(pairs):
            order = (other, None) if pair % 2 else (None, other)
            found = {one: dict(role_times(_prefix(one), one or sys.executable, storage)) for one in order}
            for work, own_s in found[None].items():
                times[work].append((own_s * 1e9, found[other][work] * 1e9, own_s / found[other][work]))
    return [_row(work, samples) for work, samples in times.items()], about


def _in_turns(call: str, ours: _Probe, theirs: _Probe, seconds: float) -> tuple[float, float, float]:
    """Medians over the turns: our nanoseconds, theirs, and the ratio within a turn."""
    own, other = list[float](), list[float]()
    turns = math.ceil(seconds / _TURN_S)
    for turn in range(min(turns, _FIRST_HIT_TURNS_MAX) if call == FIRST_HIT else turns):
        for probe, found in [(ours, own), (theirs, other)][:: 1 if turn % 2 else -1]:
            found.append(probe.time_ns(call, min(seconds, _TURN_S)))
    ratios = [one / two for one, two in zip(own, other, strict=True)]
    return statistics.median(own), statistics.median(other), statistics.median(ratios)


def _row(call: str, pairs: list[tuple[float, float, float]]) -> Row:
    own, other, ratios = map(list, zip(*pairs, strict=True))
    low, mean, high = interval(ratios)
    return Row(
        call,
        statistics.median(own) / 1000,
        "us",
        f"time {TOLERANCE - 1:+.0%} at most",
        "the other release",
        statistics.median(other) / 1000,
        round(1 / mean, 4),
        note=f"time {mean - 1:+.1%}, interval {low - 1:+.1%} to {high - 1:+.1%}: {verdict(low, high)}",
    )
