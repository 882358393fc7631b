"""`shmcache stats clients`: the processes that have mapped an instance, the router's clients, and the Redis clients of all its gateways."""

import json
import os
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from shmcache._engine import attached_clients
from shmcache.errors import ShmcacheError
from shmcache.option_values import format_size
from shmcache.protocol.shm.directory import Directory
from shmcache.protocol.shm.regions import opened
from shmcache.protocol.shown import shown

from ..common import reply
from ..common.connection import ControlChannel, check_running
from ..common.instance import Instance
from ..common.options import Json, Timeout
from ..common.sets import note_one_node

if TYPE_CHECKING:
    from shmcache.protocol.shm.directory import DirectorySnapshot

_SAMPLE_S = 0.5
_NAME_CELLS = 80


def clients(
    name: Instance = "",
    top: Annotated[int, typer.Option(help="Maximum rows per table; --json prints all.", min=1)] = 50,
    timeout: Timeout = 2.0,
    as_json: Json = False,
) -> None:
    """List local processes with their read rates, tcp:// connections and Redis clients."""
    from shmcache.server.common.paths import socket_folder

    snapshot = Directory.open(name).snapshot()
    check_running(name)
    note_one_node(name)
    found = _redis_clients(socket_folder(snapshot), name, timeout) | _tcp_clients(snapshot, timeout)
    local = _local_processes(snapshot)
    if as_json:
        print(json.dumps({"instance": name, "local": [reply.as_json(row) for row in local]} | found))
    else:
        _print(local, found, top)
    for number in found["silent_gateways"]:
        print(f"shmcache: gateway {number} is down or busy: its clients are not listed", file=sys.stderr)


def _readers(snapshot: "DirectorySnapshot") -> dict[tuple[int, int], tuple[int, int]]:
    """By pid and pid namespace: when the process attached, and its reads of all shards."""
    found: dict[tuple[int, int], tuple[int, int]] = {}
    for record in snapshot.shards:
        with opened(record.hints_name, f"instance {snapshot.instance!r} has no shared memory regions; it may still be starting", writable=True) as fd:
            for pid, namespace, attached_ms, reads in attached_clients(fd):
                first_ms, others = found.get((pid, namespace), (attached_ms, 0))
                found[pid, namespace] = min(first_ms, attached_ms), others + reads
    return found


def _command_line(pid: int, namespace: int) -> bytes:
    """Empty if the process is hidden, or if its pid is another container's."""
    import psutil

    with suppress(OSError, psutil.Error):
        if namespace in (0, os.stat("/proc/self/ns/pid").st_ino):
            return os.fsencode(" ".join(psutil.Process(pid).cmdline())).strip()
    return b""


def _local_processes(snapshot: "DirectorySnapshot") -> list[dict[str, Any]]:
    before, then = _readers(snapshot), time.monotonic()
    time.sleep(_SAMPLE_S)
    after, seconds = _readers(snapshot), time.monotonic() - then
    rows: list[dict[str, Any]] = [
        {
            "pid": process[0],
            "name": _command_line(*process),
            "age": max(0, int(time.time() - attached_ms / 1000)),
            "reads": reads,
            "reads_per_s": round(max(0, reads - before.get(process, (0, 0))[1]) / seconds, 1),
        }
        for process, (attached_ms, reads) in after.items()
    ]
    return sorted(rows, key=lambda row: (-row["reads_per_s"], -row["reads"], row["pid"]))


def _redis_clients(folder: Path, instance: str, timeout: float) -> dict[str, Any]:
    from shmcache.server.common.gather import ask_gateway

    rows, count, silent = [], 0, []
    for path in folder.glob(f"{instance}.gateway[0-9]*.sock"):
        number = int(path.stem.rpartition("gateway")[2])
        try:
            answer = ask_gateway(path, b"clients", min(timeout, 3600))
            rows += [row | {"gateway": number} for row in answer["client_list"]]
            count += answer["clients"]
        except (OSError, ValueError):
            silent.append(number)
    rows.sort(key=lambda row: (row["idle"], row["id"]))
    return {"redis": rows, "redis_count": count, "silent_gateways": sorted(silent)}


def _tcp_clients(snapshot: "DirectorySnapshot", timeout: float) -> dict[str, Any]:
    endpoint = next((one for one in snapshot.router_endpoints if one.startswith("ipc:")), None)
    try:
        with ControlChannel(timeout) as channel:
            return dict(channel.call(endpoint, "clients")) if endpoint else {"tcp": [], "tcp_count": 0}
    except ShmcacheError:
        print("shmcache: the router is down or busy: its clients are not listed", file=sys.stderr)
        return {"tcp": [], "tcp_count": None}


def _print(local: list[dict[str, Any]], found: dict[str, Any], top: int) -> None:
    from shmcache.observation.cluster_text import span_text

    rows = [["PID", "AGE", "READS", "READS/S", "COMMAND"]]
    for row in local[:top]:
        reads = f"{row['reads']:,}", f"{row['reads_per_s']:,.0f}"
        rows.append([str(row["pid"]), span_text(row["age"]), *reads, shown(row["name"], _NAME_CELLS) or "-"])
    _print_table("Local processes", len(local), rows, ">>>><")
    rows = [["ADDRESS", "AGE", "IDLE", "REQUESTS", "REPLIES"]]
    for row in found["tcp"][:top]:
        rows.append([row["addr"], span_text(row["age"]), span_text(row["idle"]), format_size(row["bytes_in"]), format_size(row["bytes_out"])])
    if found["tcp_count"] is not None:
        _print_table("\nConnections over tcp://", found["tcp_count"], rows, "<>>>>")
    rows = [["ID", "ADDRESS", "USER", "DB", "AGE", "IDLE", "FLAGS", "LAST", "NAME"]]
    for row in found["redis"][:top]:
        cells = row["id"], row["addr"], row["user"], row["db"], span_text(row["age"]), span_text(row["idle"])
        rows.append([shown(str(cell), _NAME_CELLS) for cell in (*cells, row["flags"], row["cmd"], row["name"])])
    _print_table("\nRedis clients", found["redis_count"], rows, "><<>>><<<")


def _print_table(title: str, count: int, rows: list[list[str]], aligns: str) -> None:
    from .table import print_table

    print(f"{title}: {count:,}")
    if len(rows) > 1:
        print_table(rows, aligns, cut=-1)
    if count >= len(rows):
        print(f"and {count - len(rows) + 1:,} more")
