"""`shmcache bench import`: the lag of `import --follow` against a Redis replica, and the cutover's pause."""

import contextlib
import json
import multiprocessing
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from typing import Annotated, Any, Final

import typer

from shmcache.errors import ResponseError, Unavailable

from ...common.options import Json, finite
from ..common.launcher import HOST, WAIT_S_MAX, PeerMissing, one_interrupt, wait_for
from ..common.results import Row, chosen_rows, emit, missing

_CONNECTIONS: Final = 8
_PIPELINE: Final = 64
_VALUE: Final = "v" * 64
_PROBE_S: Final = 0.005
_PEER: Final = "Redis replica"
_WORK: Final[dict[str, tuple[Callable[[int, int], list[list[str]]], int]]] = {
    "set": (lambda key, _: [["SET", f"key:{key}", _VALUE, "EX", "3600"]], 1),
    "stream": (lambda key, _: [["XADD", f"log:{key % 1000}", "MAXLEN", "~", "100", "*", "f", _VALUE]], 2),
    "transaction": (
        lambda key, other: [["MULTI"], ["HSET", f"job:{key}", "f", _VALUE], ["INCR", f"n:{other}"], ["EXEC"]],
        6,
    ),
}
"""The commands of one write, and the lines of their replies."""


def following(
    rows: Annotated[str, typer.Option("--rows", help=f"Writes: {', '.join(_WORK)}.")] = ",".join(_WORK),
    keys: Annotated[
        int, typer.Option("--keys", "-n", help="Keys that are written.", min=_PIPELINE)
    ] = 100_000,
    seconds: Annotated[
        float, typer.Option("--seconds", help="Of each measurement.", min=0.1, max=3600, callback=finite)
    ] = 10,
    as_json: Json = False,
) -> None:
    """Follow a Redis at half of its peak write rate, and cut over. The peer is a replica of that Redis."""
    found: list[Row] = []
    with one_interrupt():
        for name in chosen_rows(rows, tuple(_WORK)):
            try:
                found += _measure(name, keys, seconds)
            except PeerMissing as error:
                found.append(missing(name, _PEER, str(error)))
    emit({"benchmark": "import", "keys": keys, "seconds": seconds}, "import --follow", found, as_json)


class _Load:
    def __init__(self, name: str, keys: int, port: int) -> None:
        from ..common.load import encode

        commands, lines = _WORK[name]
        self._port, self._lines = port, lines * _PIPELINE
        self._packets = [
            encode(one for key in range(first, first + _PIPELINE) for one in commands(key, key * 7 % keys))
            for first in range(0, keys - _PIPELINE + 1, _PIPELINE)
        ]

    def _drive(self, count: int, per_s: float = 0) -> float:
        from ..common.load import connections, drive

        with connections(self._port, _CONNECTIONS) as sockets:
            return drive(sockets, self._packets, self._lines, count, per_s).seconds

    def peak(self, seconds: float) -> float:
        """Writes per second."""
        count = len(self._packets)
        count = max(count, int(count / self._drive(count) * seconds))
        return count * _PIPELINE / self._drive(count)

    def _drive_until_killed(self, per_s: float) -> None:
        # The cutover closes its connections.
        with contextlib.suppress(Exception, KeyboardInterrupt):
            while True:
                self._drive(int(per_s * WAIT_S_MAX), per_s)

    @contextlib.contextmanager
    def running(self, writes_per_s: float) -> Iterator[None]:
        context = multiprocessing.get_context("fork")
        process = context.Process(target=self._drive_until_killed, args=(writes_per_s / _PIPELINE,))
        process.start()
        try:
            yield
        finally:
            process.kill()
            process.join()


def _lags_ms(source: Any, copy: Any, seconds: float) -> list[float]:
    """From the acknowledgement of a write to the moment at which the copy has it. Sorted."""
    lags, until = [], time.monotonic() + seconds
    while (began := time.monotonic()) < until:
        source.set("marker", marker := repr(began).encode())
        began = time.monotonic()
        wait_for("a write to arrive", lambda: copy.get("marker") == marker, _PROBE_S / 5)
        lags.append((time.monotonic() - began) * 1000)
        time.sleep(_PROBE_S)
    return sorted(lags)


def _pause_ms(source: Any, target: Any, importer: "subprocess.Popen[bytes]") -> float:
    """From the last write that the source has acknowledged to the first one that the target takes."""
    acknowledged = [time.monotonic()]

    def write() -> None:
        with contextlib.suppress(Exception):
            while source.incr("probe"):
                acknowledged[0] = time.monotonic()
                time.sleep(_PROBE_S)

    def is_open() -> bool:
        if importer.poll() is not None:
            raise Unavailable(f"the cutover has ended with exit code {importer.returncode}")
        with contextlib.suppress(ResponseError):
            return bool(target.set("opened", 1))
        return False

    threading.Thread(target=write, daemon=True).start()
    wait_for("the cutover", is_open, _PROBE_S, 10 * WAIT_S_MAX)
    return (time.monotonic() - acknowledged[0]) * 1000


@contextlib.contextmanager
def _importing(port: int, name: str, mode: str) -> Iterator["subprocess.Popen[bytes]"]:
    command = [sys.executable, "-P", "-m", "shmcache.cli", "import", f"redis://{HOST}:{port}", name, mode]
    with subprocess.Popen([*command, "--json"], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        try:
            yield process
        finally:
            process.kill()


def _measure(name: str, keys: int, seconds: float) -> list[Row]:
    import shmcache

    from ..common.peers import redis_server
    from ..common.temporary import instance

    def measured(copy: Any) -> tuple[list[float], float]:
        """The lags, and the commands that the source has executed per second."""
        _lags_ms(source.client, copy, _PROBE_S)
        with load.running(rate):
            before, began = executed(), time.monotonic()
            lags = _lags_ms(source.client, copy, seconds)
            return lags, (executed() - before) / (time.monotonic() - began)

    def executed() -> float:
        return float(source.client.info("stats")["total_commands_processed"]) / len(_WORK[name][0](0, 0))

    with (
        redis_server(HOST) as source,
        instance(memory="1GB") as ours,
        shmcache.connect(f"shm://{ours}") as target,
    ):
        load = _Load(name, keys, source.port)
        rate = load.peak(seconds / 3) / 2
        with redis_server() as replica:
            replica.client.replicaof(HOST, source.port)
            wait_for("the replica", lambda: replica.client.info("replication")["master_link_status"] == "up")
            theirs, _ = measured(replica.client)
        with _importing(source.port, ours, "--follow") as follower:
            assert follower.stdout is not None
            if not any(json.loads(line)["phase"] == "following" for line in follower.stdout):
                raise Unavailable(f"the import has ended with exit code {follower.wait()}")
            lags, reached = measured(target)
            print(f"{name}: the longest lag was {lags[-1]:,.0f} ms; cutting over", file=sys.stderr)
            # The comparison needs CPU time that the full load may not leave.
            with load.running(rate / 2), _importing(source.port, ours, "--cutover") as last:
                pause_ms = _pause_ms(source.client, target, last)
                last.communicate(b"yes\n", WAIT_S_MAX)

    def row(work: str, target: str, at: float) -> Row:
        value, peer = (found[int(at * (len(found) - 1))] for found in (lags, theirs))
        note = f"{reached:,.0f} of {rate:,.0f} writes/s"
        return Row(f"{name}: {work}", value, "ms", target, _PEER, peer, round(peer / value, 2), note=note)

    pause = Row(f"{name}: pause of the cutover", pause_ms, "ms", "< 1,000")
    return [row("median lag", "", 0.5), row("longest lag", "< 1,000", 1), pause]
