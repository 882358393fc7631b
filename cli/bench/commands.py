"""`shmcache bench commands`: single commands, here and at whoever else could carry them out, all on the same cores and in turns."""

import contextlib
import multiprocessing
import os
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from functools import partial
from typing import Annotated, Any

import typer

from ..options import Json
from . import groups
from .contest import PEERS
from .cores import on_cores
from .network import echo
from .peers import PeerMissing, free_port, program, redis_server
from .plot import Plot
from .region import VALUE
from .resp import CLIENTS, rate
from .suite import Libraries, Row, chosen_rows, emit, missing
from .turns import ROUNDS, Call, Calls, in_turns, ratio, void

CORES = 2
IDLE_S = 0.001
COMMANDS = ("set", "get", "incr", "lpush", "hset", "zadd")
PIPELINES = {1: 40_000, 16: 400_000}
"""Requests a second, roughly: how many are sent goes by it."""
KEY = b"k" * 16

ROWS = ("set", "idle", "crowded", "get", "remote", "redis")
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
    chosen = chosen_rows(rows, (*ROWS, *groups.NAMES))
    depths = [int(depth) for depth in chosen_rows(pipelines, tuple(map(str, PIPELINES)))]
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
    import shmcache

    from . import temporary

    ports = {"shmcache": free_port("127.0.0.1")}
    tcp = f"tcp://127.0.0.1:{free_port('127.0.0.1')}"
    options: dict[str, Any] = {"memory": 256 << 20, "listen": tcp, "resp": f"127.0.0.1:{ports['shmcache']}"}
    name = running.enter_context(temporary.instance(**options))
    client = running.enter_context(shmcache.connect(f"shm://{name}"))
    sets: Calls = {"shmcache": partial(client.set, KEY, VALUE)}
    gets: Calls = {"shmcache": partial(client.get, KEY)}
    rows = []
    for server in PEERS:
        try:
            redis, _ = running.enter_context(redis_server("127.0.0.1", name=server))
        except PeerMissing as reason:
            rows.append(missing("all", server, str(reason)))
            continue
        ports[server] = int(redis.config_get("port")["port"])
        sets[f"redis-py, {server}"] = partial(redis.set, KEY, VALUE)
        gets[f"redis-py, {server}"] = partial(redis.get, KEY)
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
        with _taken_cores():
            rows += in_turns("SET while all cores are busy", "< redis-py", sets, seconds)
    if "get" in chosen:
        rows += in_turns("GET", "<= 0.17", gets, seconds)
    if "remote" in chosen:
        remote = running.enter_context(shmcache.connect(tcp))
        bare = running.enter_context(_echo())
        rows += in_turns("GET over TCP", "<= 1.5x echo", {"shmcache": partial(remote.get, KEY), "bare pyzmq echo": bare}, seconds)
        rows += in_turns("SET over TCP", "<= 2x echo", {"shmcache": partial(remote.set, KEY, VALUE), "bare pyzmq echo": bare}, seconds)
    if "redis" in chosen:
        rows += _redis_clients(ports, seconds)
    return rows


def _redis_clients(ports: dict[str, int], seconds: float) -> list[Row]:
    try:
        benchmark = program("redis-benchmark")
    except PeerMissing as reason:
        return [missing("redis-benchmark", "Redis", str(reason))]
    rows = []
    for pipeline, per_second in PIPELINES.items():
        for command in COMMANDS:
            rates: dict[str, list[float]] = {name: [] for name in ports}
            for turn in range(ROUNDS):
                for name in list(ports)[:: 1 if turn % 2 else -1]:
                    rates[name].append(rate(benchmark, ports[name], command, pipeline, max(CLIENTS * pipeline, int(per_second * seconds))))
            ours = rates.pop("shmcache")
            target = ">= 1x" if pipeline == 1 else ">= 1.3x"
            work = f"{command.upper()}, -c {CLIENTS}" + (f" -P {pipeline}" if pipeline > 1 else "")
            rows += [
                Row(work, statistics.median(ours), "per s", target, peer, statistics.median(theirs), ratio(ours, theirs), note=void({peer: theirs}))
                for peer, theirs in rates.items()
            ] or [Row(work, statistics.median(ours), "per s")]
    return rows


@contextlib.contextmanager
def _lmdb() -> Iterator[tuple[Call, Call]]:
    """A write with its commit, and a read, of a store in /dev/shm."""
    try:
        import lmdb
    except ImportError:
        raise PeerMissing("lmdb is not installed (pip install 'shmcache[bench]')") from None
    with tempfile.TemporaryDirectory(dir="/dev/shm", prefix="bench-lmdb-") as folder, lmdb.open(folder, map_size=64 << 20) as store:

        def put() -> None:
            with store.begin(write=True) as writing:
                writing.put(KEY, VALUE)

        def get() -> Any:
            with store.begin() as reading:
                return reading.get(KEY)

        yield put, get


@contextlib.contextmanager
def _taken_cores() -> Iterator[None]:
    """Something that computes on each core that this process may use."""
    busy = []
    try:
        for core in os.sched_getaffinity(0):
            busy.append(subprocess.Popen([sys.executable, "-c", "while True: pass"]))
            os.sched_setaffinity(busy[-1].pid, {core})
        yield
    finally:
        for process in busy:
            process.kill()
            process.wait()


@contextlib.contextmanager
def _echo() -> Iterator[Call]:
    """A round trip of two frames, as large as a SET's, by tcp to a process that does nothing but send them back."""
    import zmq

    endpoint = f"tcp://127.0.0.1:{free_port('127.0.0.1')}"
    process = multiprocessing.get_context("spawn").Process(target=echo, args=(endpoint,), daemon=True)
    process.start()
    context = zmq.Context()
    socket = context.socket(zmq.DEALER)
    socket.connect(endpoint)

    def trip() -> Any:
        socket.send_multipart([bytes(24), bytes(96)])
        return socket.recv_multipart()

    try:
        yield trip
    finally:
        process.terminate()
        process.join()
        context.destroy(linger=0)
