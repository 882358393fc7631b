"""The collector of an instance's statistics, for the command line, the metrics, the history and INFO.

`read_regions` reads shared memory, so a hung process does not delay it. A `Gatherer` adds the answers to one control call to each process; gateways have
a socket of their own for it. `ShardTotals` reads what the workers have stored for INFO.
"""

import json
import socket
import threading
import time
from collections.abc import Callable, Collection
from contextlib import closing, suppress
from dataclasses import replace
from itertools import count
from pathlib import Path
from typing import Any, Final

from ..._engine import EngineError, Reader, Summaries, local_clients, local_lookups, region_info
from ...errors import InstanceNotFound, LayoutMismatch, ShmcacheError
from ...limits import METRICS_ANSWERS_S_MAX, METRICS_CACHE_S
from ...observation.cluster_status import read_status
from ...observation.figures import Figures, Process
from ...protocol.shm import persistence
from ...protocol.shm.directory import Directory, DirectorySnapshot
from ...protocol.shm.names import region_name
from ...protocol.shm.regions import opened
from ...protocol.shm.replication import ReplicationRegion, Word
from .paths import figures_path, ipc_endpoint, socket_folder

_PARTS: Final = ("worker", "router", "hub", "relay", "agent", "keeper", "gateway")
_WORDS: Final = ("is_replica", "epoch", "current_as_of_ms", "replicas_good", "replicas_known")
_ANSWER_BYTES: Final = 65_536
_LEAST_WAIT_S: Final = 0.001
"""For answers that are there already."""


def read_regions(instance: str, shards: int = 0, pause: Callable[[], None] = lambda: None) -> Figures:
    """The figures in shared memory, with the headers of this many shards. `pause` is called after each. Raises OSError, EngineError, ShmcacheError."""
    now, clock, headers = time.time(), time.monotonic(), {}
    for shard in range(shards):
        headers[shard] = _header(instance, shard)
        pause()
    found: dict[str, Any] = {}
    with suppress(InstanceNotFound, LayoutMismatch), closing(ReplicationRegion.open(instance)) as relay:
        found["words"] = {name: relay.word(Word[name.upper()]) for name in _WORDS} | {"replicas_needed": (relay.replicas_needed() or (0, 0))[0]}
        found["cluster"] = read_status(instance)
    with suppress(InstanceNotFound, LayoutMismatch), closing(persistence.PersistenceRegion.open(instance)) as keeper:
        found |= {
            "aof": keeper.state.name.lower(),
            "aof_trouble": keeper.trouble,
            "aof_refuses": bool(keeper.word(persistence.Word.REFUSES)),
            "aof_error": keeper.text(persistence.Text.AOF_ERROR),
            "snapshots_failed": keeper.word(persistence.Word.SNAPSHOTS_FAILED),
            "snapshot_error": keeper.text(persistence.Text.SNAPSHOT_ERROR),
        }
    return Figures(instance, now, clock, headers, **found)


def _header(instance: str, shard: int) -> dict[str, Any]:
    with opened(region_name(instance, shard, "data")) as data, opened(region_name(instance, shard, "hints")) as hints:
        hits, misses = local_lookups(hints)
        return region_info(data) | {"local_hits": hits, "local_misses": misses}


class ShardTotals:
    """The sums of the statistics that workers store in their logs' headers. No worker has to wake up for them."""

    def __init__(self) -> None:
        self._summaries = Summaries()
        self._snapshot: DirectorySnapshot | None = None

    def read(self, snapshot: DirectorySnapshot, reader: Reader) -> dict[str, Any] | None:
        """With the names of the control call `stats`. None until every worker has stored its part."""
        with suppress(OSError, ShmcacheError):
            if snapshot is not self._snapshot:
                summaries = Summaries()
                for record in snapshot.shards:
                    with opened(record.log_name, writable=True) as fd:
                        summaries.add_shard(fd)
                self._summaries, self._snapshot = summaries, snapshot
            if (total := self._summaries.total(reader)) is not None:
                return total | {"policy": reader.shard_info(0)["policy"]}
        return None


class Gatherer:
    """Asks, from any thread."""

    def __init__(self, instance: str, folder: str, gateways: int | None) -> None:
        """`folder`: of the sockets; empty: where the router has its own. `gateways`: how many there are; None: find their sockets.
        Raises InstanceNotFound, LayoutMismatch, Unavailable."""
        # Gateways import this module, and do not load ZeroMQ.
        from ...protocol.wire.control import Caller

        self._instance, self._gateways, self._finds_gateways = instance, gateways or 0, gateways is None
        self._directory = Directory.open(instance)
        self._folder = folder or str(socket_folder(self._directory.snapshot()))
        self._caller = Caller()
        self._lock = threading.Lock()
        self._last: Figures | None = None
        self._last_at = 0.0

    def figures(self, age_s_max: float = METRICS_CACHE_S) -> Figures:
        """Those of all processes: new ones, or those of a moment ago. Raises ShmcacheError."""
        with self._lock:
            if self._last is None or time.monotonic() - self._last_at >= age_s_max:
                self._last = self._gather(_PARTS, METRICS_ANSWERS_S_MAX)
                self._last_at = time.monotonic()
            return self._last

    @classmethod
    def once(cls, instance: str, parts: Collection[str], timeout_s: float) -> Figures:
        """Ask only the processes of these kinds, such as "worker". Raises ShmcacheError."""
        with closing(cls(instance, "", None)) as gatherer:
            return gatherer._gather(parts, timeout_s)

    def slow_logs(self, shards: list[int]) -> dict[int, Any]:
        """The slow log of each of these shards whose worker answers in time."""
        with self._lock:
            calls = self._calls(self._directory.snapshot(), read_regions(self._instance))
            workers = [("worker", str(shard)) for shard in shards]
            asked: dict[Process, tuple[str, str, dict[str, Any]]] = {who: (call[0], "slow_log", {}) for who in workers if (call := calls[who])}
            return {int(who[1]): log for who, log in self._ask(asked, time.monotonic() + METRICS_ANSWERS_S_MAX).items()}

    def _gather(self, parts: Collection[str], timeout_s: float) -> Figures:
        snapshot, stored = self._directory.snapshot(), read_regions(self._instance)
        calls = {who: call for who, call in self._calls(snapshot, stored).items() if who[0] in parts}
        asked = self._ask_gateways() if "gateway" in parts else {}
        answers = self._ask({who: call for who, call in calls.items() if call is not None}, stored.clock + timeout_s)
        gateways = _heard(asked, stored.clock + timeout_s)
        clients = _local_clients(self._instance) if "worker" in parts else {}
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
        headers = {}
        for shard in (record.shard for record in snapshot.shards if record.shard not in shards):
            # A new worker may be replacing the region.
            with suppress(OSError, ShmcacheError, EngineError):
                headers[shard] = _header(self._instance, shard)
        # The clock stays that of the start: healthy workers answer at once, however long a hung one makes the others wait.
        return replace(
            stored, time=time.time(), took_s=time.monotonic() - stored.clock, headers=headers, up=up, process=process,
            shards=shards, gateways=gateways, router=router, hub=hub, relay=relay, keeper=keeper,
        )  # fmt: skip

    def _calls(self, snapshot: DirectorySnapshot, stored: Figures) -> dict[Process, tuple[str, str, dict[str, Any]] | None]:
        """Of every process that should be there: endpoint, call, arguments; None if there is none to be asked now."""
        calls: dict[Process, tuple[str, str, dict[str, Any]] | None] = {}
        for record in snapshot.shards:
            serves = record.state == "serving" and record.endpoints
            calls["worker", str(record.shard)] = (record.endpoints[0], "stats", {"counts_clients": False}) if serves else None
        local = [endpoint for endpoint in snapshot.router_endpoints if endpoint.startswith("ipc:")]
        calls["router", ""] = (local[0], "stats", {"router": True}) if local else None
        if snapshot.hub_endpoints:
            calls["hub", ""] = (snapshot.hub_endpoints[0], "stats", {}) if snapshot.hub_pid else None
        if stored.words is not None:
            calls["relay", ""] = self._call("relay", "replicas")
        if stored.cluster is not None:
            calls["agent", ""] = self._call("agent", "stats")
        # It may come at any time: when somebody asks for a snapshot.
        if keeper := self._call("keeper", "status"):
            calls["keeper", ""] = keeper
        return calls

    def _call(self, part: str, name: str) -> tuple[str, str, dict[str, Any]] | None:
        endpoint = ipc_endpoint(self._folder, self._instance, part)
        return (endpoint, name, {}) if Path(endpoint.removeprefix("ipc://")).exists() else None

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

    def _ask(self, calls: dict[Process, tuple[str, str, dict[str, Any]]], until: float) -> dict[Process, Any]:
        """All at once; those that have answered by then."""
        from ...protocol.wire.control import Call

        results = self._caller.call_all({who: Call(*call) for who, call in calls.items()}, until - time.monotonic())
        return {who: result for who, result in results.items() if isinstance(result, dict | list)}

    def close(self) -> None:
        with self._lock:
            self._caller.close()


def _local_clients(instance: str) -> dict[str, int]:
    """The count takes two system calls for each client, so the workers are spared it. A client maps every shard."""
    with suppress(OSError, ShmcacheError, EngineError), opened(region_name(instance, 0, "hints"), writable=True) as fd:
        return {"clients": local_clients(fd)}
    return {}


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
