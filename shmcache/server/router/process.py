"""The router process. Native threads move the requests; Python sets them up and handles the rare cases."""

import threading
import time
from typing import Any

import zmq

from ... import _engine
from ...errors import ConfigError, ShmcacheError
from ...limits import (
    ARRIVAL_POLL_MS,
    HIGH_WATER_MESSAGES,
    IDLE_SLEEP_MS_MAX,
    MESSAGE_BYTES_MAX,
    OUTCOMES_BYTES_MAX,
    ROUTER_BACKLOG_BYTES_MAX,
    ROUTER_DEFERRED_BYTES_MAX,
    ROUTER_DRAIN_S_MAX,
    ROUTER_POLL_MS,
    ROUTER_SPARE_BYTES,
    ROUTER_TIDY_MS,
    ROUTER_UNREAD_BYTES,
    ROUTER_UNREAD_BYTES_MAX,
    SESSION_BYTES_MAX,
    SESSION_REPLIES_MAX,
    SESSION_REPLY_AGE_MS_MAX,
    SESSIONS_BYTES_MAX,
    SESSIONS_MAX,
    SOCKETS_MAX,
    WAITERS_MAX,
)
from ...protocol.connections import libzmq
from ...protocol.connections.security import Security
from ...protocol.shm.cluster import known_nodes
from ...protocol.shm.directory import Directory
from ...protocol.wire.supervisor_requests import ask_supervisor
from ..common import exit_codes
from ..common.malloc import private_bytes, release_free_memory
from ..common.network.connection import Network
from ..common.network.poller import Selector
from ..common.role import StopFlag, process_main, report, start_failed
from ..common.settings import RouterSettings
from .client_sockets import Fronts
from .cluster_view import ClusterView
from .instance_view import InstanceView
from .observers import Observers
from .questions import Questions
from .replication_view import ReplicationView
from .upstream import Upstream
from .upstream_sockets import links_to
from .upstream_writes import OpenLink, Primary
from .worker_lines import WorkerLines

_COUNTS = "requests", "replies", "refused", "outstanding", "waiting"


def _start_threads(settings: RouterSettings, fronts: Fronts, shards: int) -> _engine.Router:
    native = _engine.Router(
        fronts.hand_over(),
        shards,
        outstanding_per_client=settings.outstanding_per_client,
        outstanding_per_shard=settings.outstanding_per_shard,
        waiters=WAITERS_MAX,
        unavailable_wait_ms=settings.unavailable_wait_ms,
        backlog_bytes=ROUTER_BACKLOG_BYTES_MAX,
        deferred_requests=HIGH_WATER_MESSAGES,
        deferred_bytes=ROUTER_DEFERRED_BYTES_MAX,
        unread_bytes=(ROUTER_UNREAD_BYTES, ROUTER_UNREAD_BYTES_MAX),
        sessions=SESSIONS_MAX,
        session_replies=SESSION_REPLIES_MAX,
        session_bytes=SESSION_BYTES_MAX,
        sessions_bytes=SESSIONS_BYTES_MAX,
        reply_age_ms=SESSION_REPLY_AGE_MS_MAX,
        outcomes_bytes=OUTCOMES_BYTES_MAX,
    )
    fronts.take_heard = native.take_heard
    return native


class Router:
    def __init__(
        self,
        settings: RouterSettings,
        context: "zmq.Context[zmq.Socket[bytes]]",
        security: Security,
        fronts: Fronts,
        log: Any,
    ) -> None:
        """The sockets of `fronts` listen already."""
        self._settings, self._fronts, self._log = settings, fronts, log
        directory, self._selector = Directory.open(settings.instance), Selector()
        snapshot = directory.snapshot()
        self._network = Network(context, self._selector, security)
        self._native = native = _start_threads(settings, fronts, len(snapshot.shards))
        cluster = ClusterView(settings.instance) if settings.in_cluster else None
        replication, wait_s = ReplicationView(snapshot, cluster), settings.unavailable_wait_ms / 1000
        self._upstream = Upstream(native.finish, native.refuse, self._connect, replication, cluster, wait_s)
        self._workers = WorkerLines(native, fronts.threads, self._selector, log)
        self._view = InstanceView(
            native, directory, snapshot, replication, cluster, self._upstream, self._workers
        )
        self._observers = Observers(snapshot, fronts.tcp_since)
        self._questions = Questions(
            native,
            self._view,
            self._observers,
            settings.public,
            self._figures,
            self._start_relay,
            settings.node,
        )
        self._relay_starter: threading.Thread | None = None
        self._start_bytes, self._shrink_at = private_bytes(), 0.0
        for fd, heard in (fronts.bells() | {native.fileno(): self._take_events}).items():
            self._selector.add_bell(fd, heard)
        security.sweeps.add(self._sweep)
        security.watch(self._selector.add_bell)

    def run(self, stop: StopFlag) -> None:
        """Route until `stop` is set. Then send nothing new to the workers, and wait briefly for replies."""
        tidy_at, is_idle, counts = 0.0, False, self._native.counts()
        self._selector.wake_on_signals()
        self._view.refresh()
        while not stop.set:
            is_woken = self._sleep(stop) if is_idle else self._turn(ROUTER_POLL_MS)
            is_idle = False
            if (now := time.monotonic()) >= tidy_at:
                tidy_at = now + ROUTER_TIDY_MS / 1000
                self._tidy()
                before, counts = counts, self._native.counts()
                is_idle = not is_woken and counts == before and self._may_sleep()
        self._drain()

    def _sleep(self, stop: StopFlag) -> bool:
        """Until a descriptor wakes it, which returns True, or the directory has changed."""
        # A replication region may appear meanwhile, so the next request has to wake this loop.
        self._native.expire_view()
        version = self._view.directory.version
        while not (is_woken := self._selector.run(IDLE_SLEEP_MS_MAX)):
            if stop.set or self._view.directory.version != version:
                break
            self._shrink()
        return is_woken

    def _shrink(self) -> None:
        if (now := time.monotonic()) >= self._shrink_at:
            self._shrink_at = now + IDLE_SLEEP_MS_MAX / 1000
            if private_bytes() > self._start_bytes + ROUTER_SPARE_BYTES:
                release_free_memory()

    def _turn(self, timeout_ms: int) -> bool:
        """Whether anything has woken it."""
        polls = self._upstream.awaits_replication
        is_woken = self._selector.run(ARRIVAL_POLL_MS if polls else timeout_ms, rechecks=not polls)
        if polls:
            self._upstream.resume()
        self._observers.answer()
        return is_woken

    def _may_sleep(self) -> bool:
        """Whether all that needs attention wakes this process. A cluster's orders do not."""
        if self._view.cluster is not None or self._fronts.has_tcp_peers or self._observers.is_waiting:
            return False
        return self._upstream.is_idle and self._workers.is_complete and not self._figures()["outstanding"]

    def _tidy(self) -> None:
        self._view.refresh()
        self._upstream.tick()
        self._workers.retry()
        self._fronts.update()
        self._shrink()

    def _drain(self) -> None:
        """A client that has just had a reply sends its next request, so the router waits for a pause."""
        self._native.begin_close()
        until = time.monotonic() + ROUTER_DRAIN_S_MAX
        while (now := time.monotonic()) < until:
            before = self._native.counts()
            while time.monotonic() < now + ROUTER_POLL_MS / 1000:
                self._turn(ROUTER_TIDY_MS)
                self._tidy()
            figures = self._figures()
            if self._native.counts() == before and figures["outstanding"] == figures["waiting"]:
                break
        self._take_events()
        self._upstream.close()

    def close(self) -> None:
        """Refuse what no worker has, and end the threads."""
        self._native.stop(HIGH_WATER_MESSAGES)
        self._workers.close()
        self._selector.close()
        self._observers.close()

    def _take_events(self) -> None:
        events = self._native.take_events()
        kinds = {kind for kind, _ in events}
        if "retired" in kinds:
            self._view.forget_reader()
        # A forwarded write depends on no part of the view but its primary.
        if kinds != {"write"} or self._view.replication.has_changed:
            self._view.refresh(is_awaited="stale" in kinds)
        for kind, subject in events:
            if kind == "asked":
                self._questions.decide(*subject)
            elif kind == "write":
                self._upstream.write(*subject)
            elif kind == "lost":
                self._workers.note_lost(subject)

    def _sweep(self) -> None:
        keys = self._network.security.revoked
        self._take_events()
        self._upstream.revoke(keys)
        self._fronts.end(lambda number: self._native.revoke(number, keys))

    def _figures(self) -> dict[str, int]:
        figures = dict(zip(_COUNTS, map(sum, zip(*self._native.counts(), strict=True)), strict=True))
        figures["waiting"] += self._upstream.waiting
        return figures | self._fronts.figures()

    def _connect(self, primary: Primary) -> OpenLink | None:
        try:
            return links_to(self._network, primary.address)
        except ConfigError as error:
            self._log.error(
                "cannot forward writes to the primary", primary=primary.address, reason=str(error)
            )
            return None

    def _start_relay(self) -> None:
        """Have the supervisor start it, in a thread: requests do not wait for that."""
        if self._relay_starter is not None and self._relay_starter.is_alive():
            return

        def ask() -> None:
            try:
                ask_supervisor(self._settings.folder, self._settings.instance, "start", role="relay")
            except ShmcacheError as error:
                self._log.error("cannot start the relay for a replica", reason=str(error))

        self._relay_starter = threading.Thread(target=ask, name="start relay", daemon=True)
        self._relay_starter.start()


@process_main("router", RouterSettings)
def main(settings: RouterSettings, stop: StopFlag, log: Any) -> int:
    """Route until SIGTERM; returns the exit code."""
    if not libzmq.is_native():
        return start_failed(settings, libzmq.HIDDEN)
    _engine.limit_replies(MESSAGE_BYTES_MAX)
    context = zmq.Context()
    context.set(zmq.MAX_SOCKETS, SOCKETS_MAX)
    security = Security(**settings.security, log=log, nodes=lambda: known_nodes(settings.instance))
    fronts, code = Fronts(context, settings, security, log), exit_codes.STOPPED
    try:
        endpoints = fronts.bind()
    except (zmq.ZMQError, ConfigError) as error:
        code = start_failed(settings, str(getattr(error, "strerror", error)))
    else:
        router = Router(settings, context, security, fronts, log)
        try:
            report(settings, ready=True, endpoints=endpoints)
            log.debug("router ready", endpoints=endpoints)
            router.run(stop)
        finally:
            # The threads must not outlive the sockets.
            router.close()
    fronts.close()
    context.term()
    return code
