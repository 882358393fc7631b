"""The control calls `overview` and `clients`. A thread makes their answers, so that no request waits for a process that hangs."""

import contextlib
import hashlib
import os
import socket
import time
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from itertools import islice
from pathlib import Path
from typing import Any, Final

from ...limits import ROUTER_CLIENTS_LISTED_MAX, ROUTER_OBSERVERS_MAX
from ...observation.shares import nominal_bytes
from ...protocol.connections.host_addresses import host_and_port
from ...protocol.shm.directory import DirectorySnapshot
from ...protocol.shm.presence import count_clients
from ..common.gather import Gatherer
from ..common.network.tcp import Traffic, traffic_of

Reply = Callable[[dict[str, Any] | BaseException], None]

_OF_KEEPER: Final = ("aof", "last_snapshot", "snapshot_overdue", "records_since_snapshot", "last_error", "save_points", "snapshot_every_ms", "snapshot_after_writes")


class Observers:
    """Its methods are called, and its replies sent, in the router's own thread."""

    def __init__(self, snapshot: DirectorySnapshot, tcp_since: Callable[[], dict[int, float]]) -> None:
        self._snapshot, self._tcp_since = snapshot, tcp_since
        self._pool = ThreadPoolExecutor(1, "observers")
        self._gatherer: Gatherer | None = None
        self._waiting: deque[tuple[str, Future[dict[str, Any]], Reply]] = deque()

    def ask(self, call: str, reply: Reply) -> bool:
        """False if too many wait. Those who ask at one time share an answer."""
        if len(self._waiting) >= ROUTER_OBSERVERS_MAX:
            return False
        future = next((future for other, future, _ in self._waiting if other == call), None)
        if future is None:
            future = self._pool.submit(self._overview) if call == "overview" else self._pool.submit(_clients, self._tcp_since())
        self._waiting.append((call, future, reply))
        return True

    @property
    def is_waiting(self) -> bool:
        return bool(self._waiting)

    def answer(self) -> bool:
        """Whether a reply was sent."""
        has_sent = False
        while self._waiting and self._waiting[0][1].done():
            _, future, reply = self._waiting.popleft()
            reply(future.exception() or future.result())
            has_sent = True
        return has_sent

    def _overview(self) -> dict[str, Any]:
        self._gatherer = self._gatherer or Gatherer(self._snapshot.instance, "", None)
        figures = self._gatherer.figures(age_s_max=0)
        return {
            "started": self._snapshot.supervisor_started_ms / 1000,
            "local_clients": count_clients(figures.instance),
            "processes": [[*who, figures.process.get(who)] for who in figures.up],
            "shards": list(figures.shards.items()),
            "silent": [
                [shard, {name: header[name] for name in ("keys", "used_bytes", "memory_bytes")} | {"limit_bytes": nominal_bytes(header)}]
                for shard, header in figures.headers.items()
            ],
            "host": _host() if figures.cluster else None,
            "gateways": list(figures.gateways.items()),
            "keeper": figures.keeper and {name: figures.keeper.get(name) for name in _OF_KEEPER} | {"has_archive": bool(figures.keeper.get("archive"))},
        } | {name: getattr(figures, name) for name in ("clock", "time", "router", "relay", "words", "aof", "cluster")}

    def close(self) -> None:
        self._pool.shutdown(cancel_futures=True)
        if self._gatherer is not None:
            self._gatherer.close()


def _host() -> str:
    """Equal for all instances on one kernel, also in containers."""
    return hashlib.sha256(Path("/proc/sys/kernel/random/boot_id").read_bytes()).hexdigest()[:16]


def _clients(since: dict[int, float]) -> dict[str, Any]:
    rows: list[dict[str, Any]] = []
    for fd, accepted in islice(since.items(), ROUTER_CLIENTS_LISTED_MAX):
        # It may have been closed meanwhile, and its number be a file's.
        with contextlib.suppress(OSError), contextlib.ExitStack() as held:
            held.callback(os.close, own := os.dup(fd))
            peer = socket.socket(fileno=own)
            held.callback(peer.detach)
            idle_ms, sent, received = traffic_of(peer) or Traffic()
            if peer.family == socket.AF_UNIX:
                continue
            host, port, *_ = peer.getpeername()
            address, age = host_and_port(host, port), int(time.monotonic() - accepted)
            rows.append({"addr": address, "age": age, "idle": idle_ms // 1000, "bytes_in": received, "bytes_out": sent})
    return {"tcp": sorted(rows, key=lambda row: (row["idle"], -row["bytes_in"])), "tcp_count": len(since)}
