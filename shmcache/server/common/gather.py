"""All figures of an instance at one moment: one call to each of its processes, at most once in METRICS_CACHE_S.

They are the control calls that `shmcache stats` and `shmcache replicas` make, over the same unix sockets; gateways have one of their own for it. What
stands in the regions of replication and persistence is read from there, so role, epoch and the state of the append-only file are known also while relay
and keeper are down.
"""

import json
import os
import socket
import threading
import time
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path
from typing import Any, Final

from ..._engine import EngineError, local_clients
from ...errors import InstanceNotFound, ShmcacheError
from ...limits import METRICS_ANSWERS_S_MAX, METRICS_CACHE_S
from ...observation.cluster_status import read_status
from ...protocol.attach import header_of
from ...protocol.shm.directory import Directory, DirectorySnapshot
from ...protocol.shm.names import region_name
from ...protocol.shm.persistence import PersistenceRegion
from ...protocol.shm.regions import opened
from ...protocol.shm.replication import ReplicationRegion, Word
from ...protocol.wire.control import Call, Caller
from .paths import figures_path, ipc_endpoint, socket_folder

Process = tuple[str, str]
"""Its part in the instance, and its number ("" for all but workers and gateways)."""

_ANSWER_BYTES: Final = 65_536
_LEAST_WAIT_S: Final = 0.001
"""For answers that are there already."""


@dataclass(frozen=True, slots=True)
class Figures:
    """What was found out. A process that is down, or does not answer in time, stands in `up` as False and nowhere else."""

    instance: str
    up: dict[Process, bool]
    shards: dict[int, dict[str, Any]]
    router: dict[str, Any] | None
    hub: dict[str, Any] | None
    relay: dict[str, Any] | None
    words: dict[str, int] | None
    """From the replication region; None without one."""
    gateways: dict[int, dict[str, Any]]
    keeper: dict[str, Any] | None
    aof: str | None
    """State of the append-only file; None if nothing is kept on disk."""
    took_s: float
    process: dict[Process, dict[str, Any]] = field(default_factory=dict)
    shm: os.statvfs_result = field(default_factory=lambda: os.statvfs("/dev/shm"))
    cluster: dict[str, Any] | None = None
    """From the cluster region; None without one."""


class Gatherer:
    """Asks, from any thread."""

    def __init__(self, instance: str, folder: str, gateways: int | None) -> None:
        """`folder`: of the sockets; empty: where the router has its own. `gateways`: how many there are; None: find their sockets.
        Raises InstanceNotFound, LayoutMismatch, Unavailable."""
        self._instance, self._gateways, self._finds_gateways = instance, gateways or 0, gateways is None
        self._directory = Directory.open(instance)
        self._folder = folder or str(socket_folder(self._directory.snapshot()))
        self._is_node = False
        self._caller = Caller()
        self._region: ReplicationRegion | None = None
        self._lock = threading.Lock()
        self._last: Figures | None = None
        self._last_at = 0.0

    def figures(self, age_s_max: float = METRICS_CACHE_S) -> Figures:
        """New ones, or those of a moment ago. Raises ShmcacheError."""
        with self._lock:
            if self._last is None or time.monotonic() - self._last_at >= age_s_max:
                self._last = self._gather()
                self._last_at = time.monotonic()
            return self._last

    def slow_logs(self, shards: list[int]) -> dict[int, Any]:
        """The slow log of each of these shards whose worker answers in time."""
        with self._lock:
            calls = self._calls(self._directory.snapshot())
            workers = [("worker", str(shard)) for shard in shards]
            asked: dict[Process, tuple[str, str, dict[str, Any]]] = {who: (call[0], "slow_log", {}) for who in workers if (call := calls[who])}
            return {int(who[1]): log for who, log in self._ask(asked, time.monotonic() + METRICS_ANSWERS_S_MAX).items()}

    def _gather(self) -> Figures:
        began = time.monotonic()
        snapshot = self._directory.snapshot()
        calls = self._calls(snapshot)
        asked = self._ask_gateways()
        answers = self._ask({who: call for who, call in calls.items() if call is not None}, began + METRICS_ANSWERS_S_MAX)
        gateways = _heard(asked, began + METRICS_ANSWERS_S_MAX)
        clients = _local_clients(self._instance)
        shards = {int(shard): clients | answer for (part, shard), answer in answers.items() if part == "worker"}
        router, hub = answers.get(("router", ""), {}).get("router"), answers.get(("hub", ""), {}).get("hub")
        relay, keeper = answers.get(("relay", "")), answers.get(("keeper", ""))
        process = {("worker", str(shard)): found["worker"] for shard, found in shards.items()}
        process |= {("router", ""): router} if router else {}
        process |= {("hub", ""): hub} if hub else {}
        process |= {("relay", ""): relay["process"]} if relay else {}
        process |= {("keeper", ""): keeper["process"]} if keeper else {}
        process |= {("agent", ""): answers["agent", ""]} if ("agent", "") in answers else {}
        process |= {("gateway", str(number)): found["process"] for number, found in gateways.items()}
        up = {who: who in answers for who in calls} | {("gateway", str(number)): number in gateways for number in range(self._gateways)}
        words, aof, took_s = self._words(), self._aof(), time.monotonic() - began
        cluster = read_status(self._instance) if self._is_node else None
        return Figures(self._instance, up, shards, router, hub, relay, words, gateways, keeper, aof, took_s, process, cluster=cluster)

    def _calls(self, snapshot: DirectorySnapshot) -> dict[Process, tuple[str, str, dict[str, Any]] | None]:
        """Of every process that should be there: endpoint, call, arguments; None if there is none to be asked now."""
        calls: dict[Process, tuple[str, str, dict[str, Any]] | None] = {}
        for record in snapshot.shards:
            serves = record.state == "serving" and record.endpoints
            calls["worker", str(record.shard)] = (record.endpoints[0], "stats", {"counts_clients": False}) if serves else None
        local = [endpoint for endpoint in snapshot.router_endpoints if endpoint.startswith("ipc:")]
        calls["router", ""] = (local[0], "stats", {"router": True}) if local else None
        if snapshot.hub_endpoints:
            calls["hub", ""] = (snapshot.hub_endpoints[0], "stats", {}) if snapshot.hub_pid else None
        if self._replication() is not None:
            calls["relay", ""] = (self._endpoint("relay"), "replicas", {})
            self._is_node = self._is_node or read_status(self._instance) is not None
        if self._is_node:
            calls["agent", ""] = (self._endpoint("agent"), "stats", {})
        keeper = self._endpoint("keeper")
        # It may come at any time, too: when somebody asks for a snapshot.
        if Path(keeper.removeprefix("ipc://")).exists():
            calls["keeper", ""] = (keeper, "status", {})
        return calls

    def _endpoint(self, part: str) -> str:
        return ipc_endpoint(Path(self._folder), self._instance, part)

    def _ask_gateways(self) -> dict[int, socket.socket]:
        """By their numbers, those that have taken the question."""
        asked = {}
        for number in count():
            is_new = number >= self._gateways
            if is_new and not (self._finds_gateways and Path(self._folder, f"{self._instance}.gateway{number}.sock").exists()):
                break
            connection = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
            try:
                connection.connect(str(figures_path(self._folder, self._instance, number)))
                connection.send(b"\n")
                asked[number] = connection
                self._gateways = max(self._gateways, number + 1)
            except OSError:
                connection.close()
        return asked

    def _aof(self) -> str | None:
        try:
            region = PersistenceRegion.open(self._instance)
        except ShmcacheError:
            return None
        state = region.state.name.lower()
        region.close()
        return state

    def _ask(self, calls: dict[Process, tuple[str, str, dict[str, Any]]], until: float) -> dict[Process, Any]:
        """All at once; those that have answered by then."""
        results = self._caller.call_all({who: Call(*call) for who, call in calls.items()}, until - time.monotonic())
        return {who: result for who, result in results.items() if isinstance(result, dict | list)}

    def _replication(self) -> ReplicationRegion | None:
        if self._region is None:
            # It may come at any time: an instance can be told to replicate while it runs.
            with suppress(InstanceNotFound):
                self._region = ReplicationRegion.open(self._instance)
        return self._region

    def _words(self) -> dict[str, int] | None:
        region = self._replication()
        if region is None:
            return None
        names = ("is_replica", "epoch", "current_as_of_ms", "replicas_good", "replicas_known")
        return {name: region.word(Word[name.upper()]) for name in names}

    def close(self) -> None:
        with self._lock:
            self._caller.close()
            if self._region is not None:
                self._region.close()


def _local_clients(instance: str) -> dict[str, int]:
    """The count takes two system calls for each client, so the workers are spared it. A client maps every shard."""
    with suppress(OSError, ShmcacheError, EngineError), opened(region_name(instance, 0, "hints"), writable=True) as fd:
        return {"clients": local_clients(fd)}
    return {}


def silent_shards(snapshot: DirectorySnapshot, figures: Figures) -> dict[int, dict[str, Any]]:
    """Region headers of the shards whose workers did not answer: their keys and memory still count."""
    headers = {}
    for record in snapshot.shards:
        if record.shard not in figures.shards and (header := header_of(record.data_name)):
            headers[record.shard] = header
    return headers


def ask_gateway(path: Path, request: bytes, timeout_s: float) -> Any:
    """The answer at one gateway's socket (gateway/figures.py). Raises OSError, ValueError."""
    with socket.socket(socket.AF_UNIX) as connection, connection.makefile("rb") as answer:
        connection.settimeout(timeout_s)
        connection.connect(str(path))
        connection.sendall(request + b"\n")
        return json.loads(answer.readline())


def _heard(asked: dict[int, socket.socket], until: float) -> dict[int, dict[str, Any]]:
    """What the gateways that were asked answer by then."""
    found = {}
    for number, connection in asked.items():
        with connection, suppress(OSError, ValueError):
            answer = b""
            while not answer.endswith(b"\n"):
                connection.settimeout(max(_LEAST_WAIT_S, until - time.monotonic()))
                if not (data := connection.recv(_ANSWER_BYTES)):
                    break
                answer += data
            found[number] = json.loads(answer)
    return found
