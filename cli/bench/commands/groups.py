"""The groups of `shmcache bench commands` that report server CPU time: their names, and their runs."""

import contextlib
import dataclasses
import importlib.util
import subprocess
import sys
import tempfile
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

from shmcache.errors import ShmcacheError

from ..common.contest import RunFailed, Server, servers
from ..common.launcher import PeerMissing
from ..common.results import Row, missing
from . import client_rows, connection_rows, pattern_rows, port_rows, queue_rows, router_rows, worker_rows

GROUPS: Final[dict[str, tuple[str, ...]]] = {
    "port": tuple(port_rows.WORKS),
    "connections": tuple(connection_rows.HANDSHAKES),
    "patterns": tuple(pattern_rows.PATTERNS),
    "sparse": ("set",),
    "contended": ("get", "set"),
    "queues": tuple(queue_rows.QUEUES),
    "client": tuple(client_rows.CALLS),
    "router": tuple(router_rows.ROUTER),
    "workers": worker_rows.COUNTS,
    "remote": tuple(router_rows.REMOTE),
}
_OF_ROUTER: Final = ("router", "remote")
NAMES: Final = (*GROUPS, *(f"{group}:{name}" for group, names in GROUPS.items() for name in names))


@dataclass(frozen=True, slots=True)
class Settings:
    seconds: float
    rounds: int
    pipelines: list[int]
    libraries: Path | None


def run(chosen: list[str], settings: Settings) -> list[Row]:
    """The rows among `chosen` that are in NAMES. A row that fails says so, and the others still run."""
    wanted = [
        (group, name)
        for group, names in GROUPS.items()
        for name in names
        if group in chosen or f"{group}:{name}" in chosen
    ]
    if not wanted:
        return []
    if importlib.util.find_spec("redis") is None:
        return [missing(", ".join(GROUPS), "", "redis-py is not installed (pip install 'redis[hiredis]>=8')")]
    with contextlib.ExitStack() as running:
        tls = {}
        if any(
            group in _OF_ROUTER or (group == "port" and port_rows.WORKS[name].tls) for group, name in wanted
        ):
            with contextlib.suppress(PeerMissing):
                tls = port_rows.tls_options(Path(running.enter_context(tempfile.TemporaryDirectory())))
        among, absent = running.enter_context(servers(**tls))
        rows = [dataclasses.replace(missing("all", *each), group=wanted[0][0]) for each in absent.items()]
        for group, name in wanted:
            rows += attempt(f"{group}:{name}", group, partial(_measure, among, group, name, settings, tls))
        return rows


def attempt(work: str, group: str, measure: Callable[[], list[Row]]) -> list[Row]:
    from redis import RedisError

    if sys.stderr.isatty():
        print(work, file=sys.stderr)
    try:
        found = measure()
    except PeerMissing as reason:
        found = [Row(work, None, "", note=f"skipped: {reason}")]
    except (RunFailed, OSError, RedisError, ShmcacheError, subprocess.TimeoutExpired) as error:
        found = [Row(work, None, "", note=f"failed: {' '.join(str(error).split())[:300]}")]
    return [dataclasses.replace(row, group=group) for row in found]


def _measure(
    among: list[Server], group: str, name: str, settings: Settings, tls: dict[str, str]
) -> list[Row]:
    seconds, rounds = settings.seconds, settings.rounds
    if group == "port":
        return port_rows.port(among, port_rows.WORKS[name], settings.pipelines, seconds, rounds, tls)
    if group == "connections":
        return connection_rows.connections(among, name, seconds, rounds)
    if group == "patterns":
        return pattern_rows.rows(among, name, seconds, rounds)
    if group == "queues":
        return queue_rows.queue(among, name, seconds, rounds, settings.libraries)
    if group == "client":
        return client_rows.client(among, name, seconds, rounds)
    if group in _OF_ROUTER:
        return router_rows.rows(among, group, name, seconds, rounds, tls)
    if group == "workers":
        return worker_rows.rows(among, int(name), seconds, rounds)
    if group == "contended":
        return port_rows.contended(among, name, seconds, rounds)
    return port_rows.sparse(among, seconds, rounds)
