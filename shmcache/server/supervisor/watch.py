"""The supervisor: starts an instance's processes, keeps them running, stops them in order."""

import contextlib
import os
import selectors
import signal
import socket
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

from ...config import Config
from ...errors import ConfigError, ShmcacheError
from ...limits import (
    READERS_STOP_S_MAX,
    REPLICAS_STOP_S_MAX,
    RESTART_FAILED_DEATHS,
    SAME_SIGNAL_S,
    WORKERS_HEAD_START_S,
)
from ...protocol.attach import has_served_slots
from ...protocol.shm.directory import DirectoryWriter, Trait, traits_of
from ...protocol.shm.held import HELD, NAMES_REMOVED
from ...protocol.shm.progress import read_progress
from ...protocol.wire.lines import line_endpoint
from ..common import exit_codes
from ..common.role import SIGNALS, raise_descriptor_limit
from ..common.settings import WorkerSettings
from ..common.systemd import extend_timeout
from ..common.thread_state import read_main_thread
from ..layouts import check_installed
from . import unsaved
from .auto_start.lifetime import Lifetime
from .auto_start.option_check import ignored_variables
from .balancing.balancer import Balancer
from .children import Child, reap_orphans
from .control_socket import RequestServer
from .processes import AGENT, HUB, KEEPER, KINDS, METRICS, RELAY, ROUTER, WORKER
from .progress import Steps
from .recorder import Recorder
from .removed_names import hold_regions, remedy
from .restarting.prefork import Prefork
from .restarting.restarts import has_failed, recent, restart_delay_s
from .restarting.roll import Rolling
from .restarting.successors import Successor
from .restarting.watchdog import Watchdog
from .runtime_files import RuntimeFiles
from .security_findings import findings
from .startup_data.privacy import Privacy
from .yielding import give_way

_LOOP_S_MAX: Final = 1.0


class StartFailed(ShmcacheError):
    """A child says that the world does not let it start."""


class Supervisor:
    """Workers, router and whatever else an instance has, from the first start to the ordered stop."""

    def __init__(
        self,
        directory: DirectoryWriter,
        children: list[Child],
        on_demand: dict[str, Callable[[], Child]],
        requests: tuple[Path, int],
        log: Any,
        on_ready: Callable[[int, str], None],
        *,
        workers_first: bool = False,
        files: RuntimeFiles,
        lifetime: Lifetime,
        ports: Callable[[], list[tuple[str, str]]],
        privacy: Privacy,
        recorder: Recorder,
        steps: Steps,
        worker_timeout_s: float,
        config: Config,
    ) -> None:
        """`on_ready` is called when all children serve, with the number of keys, and why a replica has no data yet; in that case once more when it has. `workers_first`: the others get no core from them
        while they start.

        `on_demand`: makes children by role that are started when somebody asks for them, or raises ConfigError; `requests`: socket for that, group.
        """
        self._directory, self._children, self._log = directory, children, log
        self._workers = [child for child in children if child.kind is WORKER]
        self._watchdog = Watchdog(self._workers, worker_timeout_s)
        self._balancer = Balancer(directory.current.instance, self._workers, log)
        self._on_demand, self._config = on_demand, config
        self._on_ready, self._ports = on_ready, ports
        self._files, self._lifetime, self._privacy = files, lifetime, privacy
        self._recorder, self._stop_reason = recorder, "a signal, or `shmcache stop`"
        self._workers_first, self._steps = workers_first, steps
        self.unsaved = ""
        """After the stop: why acknowledged writes are not on disk."""
        self._keys = [0] * len(self._workers)
        self._serving = self._said_removed = False
        self._lacks_data, self._said_lacking = "", False
        self._signals = 0
        self._asked_at = self._look_at = 0.0
        self._rolling: Rolling | None = None
        self._prefork: Prefork | None = None
        self._selector = selectors.DefaultSelector()
        self._wake, wake_write = socket.socketpair()
        self._wake.setblocking(False)
        wake_write.setblocking(False)
        self._wake_write = wake_write
        self._selector.register(self._wake, selectors.EVENT_READ, self._on_wake)
        # Whoever has it ignored, as `nohup` does, wants that.
        self._heeded = [number for number in SIGNALS if number != signal.SIGHUP or signal.getsignal(number) != signal.SIG_IGN]
        for number in self._heeded:
            signal.signal(number, self._on_signal)
        # The handler does nothing: the byte in the wake-up socket tells of a child's end.
        signal.signal(signal.SIGCHLD, lambda *_: None)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGCHLD])
        signal.set_wakeup_fd(wake_write.fileno(), warn_on_full_buffer=False)
        self._requests = RequestServer(*requests, self._selector, self._on_request)

    def run(self) -> int:
        """Supervise until a signal asks for the stop; returns the exit code. Raises StartFailed, with no
        child left.
        """
        # The clients of an auto-started instance start another one instead.
        if Trait.BACKGROUND not in traits_of(self._directory.current.instance):
            raise_descriptor_limit()
            HELD.begin(self._directory.current.instance)
        try:
            for child in self._children:
                if self._workers_first and child not in self._workers:
                    child.restart_at = time.monotonic() + WORKERS_HEAD_START_S
                else:
                    self._start(child)
            while not self._signals:
                self._step(min(_LOOP_S_MAX, self._watchdog.wait_s(), self._balancer.wait_s()))
                self._steps.follow_restore()
                self._balancer.look()
                give_way()
                self._kill_stalled_workers()
                self._mark_sharded()
                reap_orphans(self._children)
                if self._serving and self._lifetime.has_lost_names():
                    return self._abandon()
                self._recorder.look()
                if self._lifetime.is_over():
                    self._stop_reason = "no clients"
                    self._log.info("no clients")
                    self._on_signal()
        except StartFailed:
            self._kill_all()
            raise
        except BaseException:
            self._log.exception("supervisor failed")
            self._kill_all()
            raise
        return self._stop()

    def _kill_stalled_workers(self) -> None:
        """A stalled worker may block other shards, too. It is restarted as after any other death."""
        for worker in self._watchdog.check():
            worker.signal(signal.SIGKILL)
            worker.error = f"killed after {self._watchdog.timeout_s:g} s without progress"
            self._log.error("worker makes no progress, replacing it", role=worker.role, pid=worker.pid)

    def _mark_sharded(self) -> None:
        """The agent has stored served slots: clients learn from the directory that the node is sharded."""
        snapshot = self._directory.current
        if self._config.cluster.cluster and not snapshot.is_sharded:
            with contextlib.suppress(ShmcacheError, OSError):
                if has_served_slots(snapshot.instance):
                    self._directory.update(is_sharded=True)

    def _abandon(self) -> int:
        """A successor may run already, whose sockets an ordered stop would remove."""
        self._log.warning("the instance's objects in /dev/shm were removed: stopping")
        self._directory.update(state="stopping")
        self._kill_all()
        self._privacy.clear_mark()
        self._lifetime.retire_regions()
        return exit_codes.STOPPED

    def close(self) -> None:
        """Give back descriptors; signals have no effect any more."""
        signal.set_wakeup_fd(-1)
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        # What is left to do is short, and must not end half way.
        for number in self._heeded:
            signal.signal(number, signal.SIG_IGN)
        self._requests.close()
        self._selector.close()
        self._wake.close()
        self._wake_write.close()

    def _on_signal(self, *_: object) -> None:
        # `timeout` and systemd send one to this process, and at once another one to all.
        now = time.monotonic()
        if not self._signals:
            self._asked_at = now
        if not self._signals or now - self._asked_at > SAME_SIGNAL_S:
            self._signals += 1

    def _on_wake(self) -> None:
        self._wake.recv(4096)
        for child in self._children:
            if child.has_ended():
                self._on_death(child)

    def _on_request(self, call: str, arguments: dict[str, Any]) -> dict[str, Any]:
        """Somebody on this host asks for a child that was not needed so far, or for other children than these."""
        match call:
            case "start":
                return self._start_on_demand(str(arguments["role"]), dict(arguments.get("settings", {})))
            case "about":
                return self._lifetime.about() | {"ports": [{"serves": what, "address": at} for what, at in self._ports()]}
            case "unnamed":
                return {"pid": os.getpid() if HELD.has_lost_any() else 0}
            case "security":
                return findings(self._config)
            case "compare_options":
                return {"ignored": ignored_variables(self._config, arguments["variables"], arguments["directory"])}
            case "restart":
                return self._restart()
            case "stop":
                # Somebody who speaks to the RESP port, in the name of this user, says SHUTDOWN.
                self._log.info("stop requested")
                self._stop_reason = "SHUTDOWN, or `shmcache stop`"
                self._on_signal()
                return {}
            case "mark_sharded":
                self._mark_sharded()
                return {}
            case "replace_relay":
                return {"is_replaced": self._replace_relay(spares_busy=bool(arguments.get("spares_busy")))}
            case "restarting" if self._rolling is not None:
                return self._rolling.status()
        raise ConfigError(f"unknown supervisor call {call!r}")

    def _replace_relay(self, *, spares_busy: bool) -> bool:
        for child in self._children:
            if child.kind is RELAY and child.ready:
                if spares_busy and (thread := read_main_thread(child.pid)) is not None and thread.state in "RD":
                    return False
                child.error = "killed because it did not answer its agent"
                self._end(child, True)
        return True

    def _start_on_demand(self, role: str, settings: dict[str, Any]) -> dict[str, Any]:
        """`settings` are those that CONFIG SET has changed: its successors, too, shall have them."""
        # Only a name tells the other processes of a new region.
        needs_name = settings.get("aof", "off") != "off" and not self._config.persistence.data_dir
        needs_name |= role == RELAY.role and all(child.kind is not RELAY for child in self._children)
        if needs_name and HELD.has_lost_any():
            raise ConfigError(f"{NAMES_REMOVED}: {remedy(os.getpid())}")
        if role not in (HUB.role, KEEPER.role):
            self._privacy.clear()
        if role == RELAY.role:
            for needed in self._on_demand.keys() & {ROUTER.role, HUB.role}:
                self._start_on_demand(needed, {})
        found = next((child for child in self._children if child.role == role), None)
        if found is not None:
            found.change(**settings)
        elif role in self._on_demand:
            if self._signals:
                raise ConfigError("the instance is stopping")
            found = self._on_demand[role]()
            found.change(**settings)
            self._log.info("child started on demand", role=role)
            self._children.append(found)
            self._start(found)
        else:
            raise ConfigError(f"there is no process {role!r}")
        if settings and role == KEEPER.role:
            self._recorder.report("options_changed", options=", ".join(f"{name} {new}" for name, new in settings.items()))
        return {"pid": found.pid, "ready": found.ready}

    # --- rolling restart ----------------------------------------------------------------------------
    def _restart(self) -> dict[str, Any]:
        """Begin a rolling restart. Raises ConfigError if this is not the time for one."""
        if self._rolling is not None and not self._rolling.is_over:
            raise ConfigError("a rolling restart is already in progress")
        absent = [child.role for child in self._children if not child.ready]
        if not self._serving or self._signals or absent:
            raise ConfigError(f"the instance is not ready: {', '.join(absent) or 'it is stopping'}; try again when all its processes are running")
        check_installed()
        turns = [(child, kind.stop_s_max) for kind in KINDS for child in self._children if child.kind is kind]
        self._log.info("rolling restart", processes=len(turns))
        self._recorder.report("restart_begin")
        for child in self._children:
            child.is_replaced = True
        # An interpreter's start would outlast a node's primary lease on a busy host.
        preload = self._preload if self._config.cluster.cluster else None
        self._rolling = Rolling(turns, lambda: self._children, self._end, preload=preload)
        if len(self._workers) > 1:
            with contextlib.suppress(OSError):
                self._prefork = Prefork(self._workers)
        self._roll()
        return self._rolling.status()

    def _finish_prefork(self) -> None:
        if self._prefork is not None:
            self._prefork.finish()
            self._prefork = None

    def _preload(self, child: Child) -> Successor:
        successor = child.successor = Successor.spawn(child.kind.module, child.title, child.settings)

        def hear() -> None:
            self._selector.unregister(successor)
            successor.hear()

        self._selector.register(successor, selectors.EVENT_READ, hear)
        return successor

    def _discard_successor(self, child: Child) -> None:
        if (successor := child.successor) is not None:
            if not (successor.is_loaded or successor.has_failed):
                self._selector.unregister(successor)
            child.successor = None
            successor.discard()

    def _end(self, child: Child, by_force: bool) -> None:
        """End one process, in order if it is not overdue."""
        if by_force:
            self._log.warning("child killed", roles=[child.role])
            return child.signal(signal.SIGKILL)
        if child in self._workers:
            self._directory.update_shard(self._workers.index(child), state="draining")
        child.end()

    def _roll(self) -> None:
        rolling = self._rolling
        if rolling is None or rolling.is_over or self._signals:
            return
        if self._prefork is not None and not self._prefork.is_over():
            return
        self._finish_prefork()
        rolling.step()
        if rolling.error:
            for child in self._children:
                self._discard_successor(child)
            self._log.error("rolling restart aborted", reason=rolling.error)
            self._recorder.report("restart_failed", reason=rolling.error)
        elif rolling.is_over:
            self._log.info("rolling restart done")
            self._recorder.report("restart_end")

    def _report_removed_names(self) -> None:
        if not self._said_removed and HELD.has_lost_any():
            self._said_removed = True
            self._log.error(f"{NAMES_REMOVED}: it keeps serving, but new local clients cannot find it", remedy=remedy(os.getpid()))

    def _look_at_files(self) -> None:
        """Whoever has lost its socket's file is found by nobody: its successor makes another."""
        self._files.look()
        if not self._serving or self._signals or time.monotonic() < self._look_at:
            return
        self._look_at = time.monotonic() + _LOOP_S_MAX
        give_way()
        self._directory.publish_offsets()
        self._requests.renew()
        give_way()
        self._report_removed_names()
        for child in self._children:
            give_way()
            if child.ready and not all(path.exists() for path in child.sockets) and not (self._rolling and self._rolling.expects(child)):
                self._log.warning("a socket file was removed: restarting its process", role=child.role)
                child.ready = False
                self._end(child, False)

    def _step(self, wait_s: float) -> None:
        """Wait for events, at most until the next restart is due, and handle them."""
        now = time.monotonic()
        due = [child.restart_at for child in self._children if child.restart_at is not None]
        wait_s = max(0.0, min([wait_s, *(at - now for at in due)]))
        for key, _ in self._selector.select(wait_s):
            # An earlier event of the same turn may have closed this descriptor, and even reused its number.
            if self._selector.get_map().get(key.fd) is key:
                key.data()
        # Before anybody starts who needs them.
        self._look_at_files()
        now = time.monotonic()
        for child in self._children:
            if child.restart_at is not None and child.restart_at <= now and not self._signals:
                self._start(child)
        self._roll()

    def _start(self, child: Child) -> None:
        if child.successor is not None and not child.successor.is_loaded:
            self._discard_successor(child)
        hold_regions(self._directory.current)
        child.start()
        self._selector.register(child.report_fd, selectors.EVENT_READ, lambda: self._on_report(child))
        if child in self._workers:
            self._directory.update_shard(self._workers.index(child), owner_pid=child.pid)

    def _on_report(self, child: Child) -> None:
        reports = child.hear()
        if reports is None:
            self._selector.unregister(child.report_fd)
            return
        for report in reports:
            if report.get("ready"):
                self._on_child_ready(child, report)
            elif "memory" in report:
                self._balancer.hear(self._workers.index(child), report)
            elif not self._serving and not child.was_ready:
                raise StartFailed(report["error"])
            else:
                self._log.error("child cannot start", role=child.role, reason=report["error"])

    def _on_child_ready(self, child: Child, report: dict[str, Any]) -> None:
        child.ports.note(report, child.settings)
        child.ready = child.was_ready = True
        child.failed_starts = 0
        self._recorder.note_ready(child.role)
        if child.kind is ROUTER:
            # The ports that were free at the first start stay the instance's.
            child.change(listen=report["endpoints"])
            self._directory.update(router_endpoints=tuple(report["endpoints"]))
        elif child.kind is RELAY:
            self._lacks_data = report["lacks_data"]
            relay, log = report["endpoints"]
            child.change(relay_listen=relay, log_listen=log)
            # The router and local clients look for the replication region when the directory changes.
            self._directory.touch()
        elif child.kind is AGENT:
            child.change(listen=report["endpoints"][0])
        elif child.kind is HUB:
            child.change(listen=report["endpoints"])
            self._directory.update(
                hub_endpoints=tuple(report["endpoints"]),
                hub_pid=child.pid,
                hub_generation=report["generation"],
            )
        elif child.kind is METRICS:
            child.change(**{name: report[name] for name in ("port", "page_port") if name in report})
        elif child.kind is WORKER:
            shard = self._workers.index(child)
            # From here on the region is formatted, and holds the options in force with their live changes.
            child.change(create=False, apply_options=False)
            if isinstance(child.settings, WorkerSettings) and child.settings.moves_memory:
                self._balancer.note_ready(shard)
            endpoint = child.settings.endpoints[0]
            self._keys[shard] = report["recovery"].get("keys", 0)
            self._directory.update_shard(
                shard,
                generation=report["generation"],
                state="serving",
                endpoints=(endpoint, line_endpoint(endpoint)),
            )
            if all(worker.ready for worker in self._workers):
                self._privacy.note_workers()
            self._log.info("shard ready", shard=shard, generation=report["generation"], **report["recovery"])
        hold_regions(self._directory.current)
        if self._directory.current.state == "starting" and all(worker.ready for worker in self._workers):
            # Who is on this host needs nothing else.
            self._directory.update(state="serving")
            self._steps.end()
            for other in self._children:
                if not other.pid and not other.was_ready and not other.failed_starts:
                    other.restart_at = time.monotonic()
        is_news = not self._serving or (self._said_lacking and not self._lacks_data)
        if is_news and all(child.ready for child in self._children):
            self._serving, self._said_lacking = True, bool(self._lacks_data)
            self._lifetime.begin()
            self._on_ready(sum(self._keys), self._lacks_data)

    def _on_death(self, child: Child) -> None:
        pid, served = child.pid, child.ready
        reports = child.hear()
        if child.report_fd in self._selector.get_map():
            self._selector.unregister(child.report_fd)
        code = child.reap()
        if child.kind is WORKER:
            self._balancer.note_death(self._workers.index(child))
        if self._rolling is not None and self._rolling.expects(child):
            self._on_planned_death(child)
            return
        now = time.monotonic()
        child.deaths = [*recent(child.deaths, now), now]
        child.failed_starts += not served
        series = len(child.deaths) if served else child.failed_starts
        failed = has_failed(series, served)
        if child.kind is HUB:
            self._directory.update(hub_pid=0)
        elif child in self._workers:
            state = "failed" if failed else "down"
            self._directory.update_shard(self._workers.index(child), owner_pid=0, state=state)
        if self._signals:
            return
        for report in reports or []:
            if "error" in report and not self._serving and not child.was_ready:
                raise StartFailed(report["error"])
        self._recorder.note_death(child.role, code, child.error, series >= RESTART_FAILED_DEATHS)
        # libzmq aborts a process that may start no thread. SIGKILL comes from outside, so it proves nothing.
        if failed and not self._serving and not child.was_ready and code != -signal.SIGKILL:
            self._recorder.look()
            raise StartFailed(
                f"{child.role} crashes at every start (exit code {code}): see the log. If the host limits processes "
                "(ulimit -u, TasksMax=), raise that limit, or lower --workers or --resp-processes"
            )
        delay = restart_delay_s(series, served)
        child.restart_at = now + delay
        fields = {
            "role": child.role,
            "pid": pid,
            "exit": code,
            "deaths": series,
            "restart_in_s": delay,
        }
        if failed:
            self._log.error("child crashes at every start", **fields)
        else:
            self._log.warning("child died, starting it again", **fields)

    def _on_planned_death(self, child: Child) -> None:
        """It was asked to end: its successor starts at once, and nothing is counted against it."""
        if child.kind is HUB:
            self._directory.update(hub_pid=0)
        elif child in self._workers:
            self._directory.update_shard(self._workers.index(child), owner_pid=0, state="down")
        if not self._signals:
            child.restart_at = time.monotonic()

    def _kill_all(self) -> None:
        self._signals = max(self._signals, 1)
        self._finish_prefork()
        for child in self._children:
            child.restart_at = None
            self._discard_successor(child)
            if child.pid:
                child.signal(signal.SIGKILL)
                child.reap()

    def _await_keeper(self, keeper: Child) -> None:
        """A keeper that is just being started again has to take up the logs before it is told to end: what it did not read is not on the disk."""
        if not keeper.pid:
            self._start(keeper)
        keeper.signal(signal.SIGCONT)
        until = time.monotonic() + READERS_STOP_S_MAX
        while keeper.pid and not keeper.ready and time.monotonic() < until and self._signals < 2:
            self._step(until - time.monotonic())

    def _end_group(self, group: list[Child]) -> None:
        """They have the time of the quickest, since the next group waits for them; a keeper that writes gets it again."""
        for child in group:
            child.restart_at = None
            self._end(child, False)
        wait_s = min((child.kind.stop_s_max for child in group), default=0)
        until, seen = time.monotonic() + wait_s, 0
        while any(child.pid for child in group) and time.monotonic() < until and self._signals < 2:
            self._step(min(_LOOP_S_MAX, until - time.monotonic()))
            if any(child.pid and child.kind is KEEPER for child in group):
                before, seen = seen, unsaved.progress(self._directory.current.instance)
                if seen != before:
                    until = time.monotonic() + wait_s
                    with contextlib.suppress(OSError):
                        extend_timeout(2 * wait_s, str(read_progress(self._directory.current.instance) or "stopping"))

    def _stop(self) -> int:
        self._directory.update(state="stopping")
        self._steps.end()
        self._log.info("stopping")
        self._report_removed_names()
        # Before all workers have served, no write was acknowledged.
        keepers = [child for child in self._children if child.kind is KEEPER and all(worker.was_ready for worker in self._workers)]
        for keeper in keepers:
            self._await_keeper(keeper)
        # The relay sends the workers' last writes to the replicas. In a cluster, the agent's handover does that.
        relays = [child for child in self._children if child.kind is RELAY and not self._config.cluster.cluster]
        relays_until = time.monotonic() + REPLICAS_STOP_S_MAX + ROUTER.stop_s_max
        for relay in relays:
            relay.restart_at = None
            relay.end()
        for turn in sorted({kind.stop_turn for kind in KINDS}):
            self._end_group([child for child in self._children if child.kind.stop_turn == turn and child not in relays])
        for keeper in keepers:
            if not keeper.pid and not unsaved.has_finished(keeper) and self._signals < 2:
                self._log.warning("the keeper died during the stop, starting it again", exit=keeper.exit_code)
                self._await_keeper(keeper)
                self._end_group([keeper])
        while any(relay.pid for relay in relays) and time.monotonic() < relays_until and self._signals < 2:
            self._step(relays_until - time.monotonic())
        if self._signals > 1:
            self._log.warning("stop forced by a second signal")
        overdue = [child.role for child in self._children if child.pid]
        if overdue:
            self._log.warning("children killed", roles=overdue)
        self._kill_all()
        self.unsaved = "".join(map(unsaved.settle, keepers))
        if self.unsaved:
            self._stop_reason += f"; the latest writes are not on disk: {self.unsaved}"
        self._recorder.end(self._stop_reason + (f"; killed {', '.join(overdue)}" if overdue else ""))
        if self._signals > 1:
            return exit_codes.FORCED
        return exit_codes.UNSAVED if self.unsaved else exit_codes.STOPPED
