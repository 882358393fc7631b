"""The router process: requests from anywhere to the worker of their slot."""

import contextlib
import threading
import time
from collections.abc import Callable
from typing import Any

import zmq

from ...errors import ConfigError, ShmcacheError
from ...limits import (
    ARRIVAL_POLL_MS,
    HIGH_WATER_MESSAGES,
    IDLE_SLEEP_MS_MAX,
    ROUTER_DRAIN_S_MAX,
    ROUTER_POLL_MS,
    ROUTER_TIDY_MS,
    SOCKETS_MAX,
)
from ...protocol.connections.security import Security
from ...protocol.shm.cluster import known_nodes
from ...protocol.shm.directory import Directory
from ...protocol.wire.supervisor_requests import ask_supervisor
from ..common import exit_codes
from ..common.network.connection import Network
from ..common.network.poller import Selector
from ..common.paths import socket_folder
from ..common.role import StopFlag, process_main, report, start_failed
from ..common.settings import RouterSettings
from .client_sockets import Fronts
from .cluster_view import ClusterView
from .forwarder import Primary, Wire
from .memory_reads import MemoryReads
from .observers import Observers
from .replication_view import ReplicationView
from .routing import Routing
from .upstream_sockets import UpstreamSocket
from .worker_lines import WorkerLines


class Router:
    """Moves messages between the sockets; `Routing` decides where to."""

    def __init__(self, settings: RouterSettings, log: Any) -> None:
        self._settings, self._log = settings, log
        self._directory = Directory.open(settings.instance)
        self._context = zmq.Context(io_threads=1)
        self._context.set(zmq.MAX_SOCKETS, SOCKETS_MAX)
        self._security = Security(**settings.security, log=log, nodes=lambda: known_nodes(settings.instance))
        self._fronts = Fronts(self._context, settings, self._security, log)
        self._selector = Selector()
        self._reads = MemoryReads(self._directory.snapshot())
        self._version = -1
        self._relay_starter: threading.Thread | None = None
        self._observers = Observers(self._directory.snapshot(), self._fronts.tcp_since)
        self._cluster = ClusterView(settings.instance) if settings.in_cluster else None
        self._replication = ReplicationView(self._directory.snapshot(), self._cluster)
        self._network = Network(self._context, self._selector, self._security)
        self._routing = Routing(
            self._directory.snapshot(), settings, self._reply, self._forward, self._reads.answer, self._fronts.figures,
            replication=self._replication, connect=self._connect,
            start_relay=self._start_relay, observe=self._observers.ask, cluster=self._cluster,
        )  # fmt: skip
        self._workers = WorkerLines(self._selector, self._routing.flush, self._answered, self._routing.lost, log)
        self._is_asleep = False
        """The last wait was a long one, so the next request is preceded by `_tidy`."""
        self._has_answered = False
        """Replies were sent that no client's message had been taken for right before."""
        self._takers: dict[zmq.Socket[bytes], Callable[[list[bytes]], None]] = {}

    def bind(self) -> list[str]:
        """Listen; returns the endpoints with the ports in force. Raises zmq.ZMQError, ConfigError."""
        endpoints = self._fronts.bind()
        self._takers = self._fronts.takers(self._request)
        heard = self._fronts.heard()
        for front, take in self._takers.items():
            self._selector.add(front, take, heard[front])
        for fd, update in self._fronts.bells().items():
            self._selector.add_bell(fd, update)
        return endpoints

    def run(self, stop: StopFlag) -> None:
        """Route until `stop` is set; then forward nothing new and bring back the replies that come soon."""
        until = tidy_at = 0.0
        is_woken = True
        self._selector.wake_on_signals()
        self._follow_directory()
        while True:
            if stop.set and not until:
                self._routing.begin_close()
                until = time.monotonic() + ROUTER_DRAIN_S_MAX
            polls = self._routing.awaits_replication
            self._is_asleep = not is_woken and self._may_sleep()
            is_woken = self._selector.run(ARRIVAL_POLL_MS if polls else IDLE_SLEEP_MS_MAX if self._is_asleep else ROUTER_POLL_MS)
            if polls:
                self._routing.resume_forwarding()
                self._has_answered = True
            self._workers.look()
            now = time.monotonic()
            # Who had a reply just now sends its next request: that has come, too, when nothing comes any more.
            if until and ((not is_woken and not self._routing.forwarded) or now >= until):
                break
            if now >= tidy_at:
                tidy_at = now + ROUTER_TIDY_MS / 1000
                self._tidy()
                self._workers.look()
                self._has_answered = True
            if self._observers.answer() or self._has_answered:
                self._has_answered = False
                for front in self._takers:
                    self._selector.used(front)
        # What has come meanwhile is refused with all else, right before the connections end.
        for front, take in self._takers.items():
            with contextlib.suppress(zmq.Again):
                for _ in range(HIGH_WATER_MESSAGES):
                    take(front.recv_multipart(zmq.NOBLOCK))
        self._routing.close()

    def close(self) -> None:
        """Send what is on its way, bounded by a second, and stop listening."""
        self._fronts.close()
        self._workers.close()
        self._selector.close()
        self._context.term()
        self._observers.close()
        if self._cluster is not None:
            self._cluster.close()

    def _may_sleep(self) -> bool:
        """Whether all that needs attention wakes this process. A cluster's orders do not."""
        if self._cluster is not None or self._fronts.has_tcp_peers or self._observers.is_waiting:
            return False
        return self._routing.is_idle and self._workers.is_complete

    def _tidy(self) -> None:
        """What is to be looked at now and then."""
        if self._directory.version != self._version:
            self._follow_directory()
        self._follow_replication()
        self._routing.tick_forwarder()
        self._reads.retry()
        self._workers.retry()
        self._routing.expire()
        self._fronts.update()

    def _answered(self, shard: int, header: bytes, payload: bytes) -> None:
        self._has_answered = True
        self._routing.answered(shard, header, payload)

    def _connect(self, primary: Primary, take: Callable[[list[bytes]], None]) -> Wire | None:
        def answered(message: list[bytes]) -> None:
            self._has_answered = True
            take(message)

        try:
            return UpstreamSocket(self._network, primary.address, answered)
        except ConfigError as error:
            self._log.error("cannot forward writes to the primary", primary=primary.address, reason=str(error))
            return None

    def _request(self, message: list[bytes]) -> None:
        if self._is_asleep:
            self._is_asleep = False
            self._tidy()
        if self._directory.version != self._version:
            # This process may have slept for long, and a worker that ends is to be sent nothing.
            self._follow_directory()
        if self._replication.has_changed:
            # A role change holds for the very next request.
            self._routing.follow_primary()
        self._routing.request(message)

    def _follow_directory(self) -> None:
        self._version = self._directory.version
        snapshot = self._directory.snapshot()
        self._reads.follow(snapshot)
        self._replication.follow(snapshot)
        self._follow_replication()
        for record in snapshot.shards:
            # What a worker answered before it ended.
            self._workers.hear(record.shard)
        for shard, endpoint in self._routing.update(snapshot):
            self._workers.lead(shard, endpoint, snapshot.shards[shard].owner_pid)

    def _follow_replication(self) -> None:
        self._replication.open()
        if self._replication.has_changed:
            self._routing.follow_primary()

    def _start_relay(self) -> None:
        """Have the supervisor start it, in a thread: requests do not wait for that."""
        if self._relay_starter is not None and self._relay_starter.is_alive():
            return

        def ask() -> None:
            try:
                folder = self._settings.folder or socket_folder(self._directory.snapshot())
                ask_supervisor(folder, self._settings.instance, "start", role="relay")
            except ShmcacheError as error:
                self._log.error("cannot start the relay for a replica", reason=str(error))

        self._relay_starter = threading.Thread(target=ask, name="start relay", daemon=True)
        self._relay_starter.start()

    def _forward(self, shard: int, message: list[bytes]) -> int:
        return self._workers.send(shard, message)

    def _reply(self, message: list[bytes]) -> None:
        try:
            self._fronts.send(message)
        except zmq.ZMQError as error:
            # A client that is gone or does not read loses its reply.
            self._log.debug("reply dropped", reason=error.strerror)


@process_main("router", RouterSettings)
def main(settings: RouterSettings, stop: StopFlag, log: Any) -> int:
    """Route until SIGTERM; returns the exit code."""
    router = Router(settings, log)
    try:
        endpoints = router.bind()
    except (zmq.ZMQError, ConfigError) as error:
        code = start_failed(settings, str(getattr(error, "strerror", error)))
        router.close()
        return code
    report(settings, ready=True, endpoints=endpoints)
    log.debug("router ready", endpoints=endpoints)
    router.run(stop)
    router.close()
    return exit_codes.STOPPED
