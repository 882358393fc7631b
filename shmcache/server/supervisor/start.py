"""One server from the configuration to the exit code: what surrounds the supervisor's loop."""

import contextlib
import errno
import os
import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, Final

from ... import _engine
from ...config import Config, format_size
from ...errors import ConfigError, InstanceExists, LayoutMismatch, NoSpace, ShmcacheError
from ...observation.demand import Demand
from ...persistence.lifecycle import markers
from ...persistence.locking import hold_folder
from ...protocol.connections.security import Security, security_settings
from ...protocol.shm.directory import DirectoryWriter, Trait, new_snapshot
from ...protocol.shm.persistence import unsaved_message
from ...protocol.shm.presence import is_running
from ...protocol.shm.search import instance_for
from ...protocol.shown import shown
from ...protocol.wire.supervisor_requests import requests_path
from ..common import exit_codes
from ..common.function_libraries import LibrariesFile
from ..common.logs import configure_logs, logger
from ..common.network.operators import check_operator_keys
from ..common.paths import figures_path, former_runtime_dirs, group_id, prepare_runtime_dir, runtime_dir
from ..common.systemd import is_journal, notify_ready, with_priority
from . import unsaved
from .auto_start.launch import Launch
from .auto_start.lifetime import Lifetime
from .cgroups import Allowance, allowance
from .children import Child
from .early_stop import interrupt_at_signals, uninterrupted
from .joining import check_cluster, ready_text, with_redis_ports
from .plan import Plan, data_folder, is_local_only, make_plan
from .processes import AGENT, GATEWAY, HUB, KEEPER, KINDS, METRICS, RELAY, ROUTER, WORKER, Kind
from .progress import Steps
from .recorder import Recorder
from .regions import (
    SHM,
    bound_cores,
    check_limit,
    check_space,
    list_objects,
    needed_bytes,
    remove_regions,
    remove_users_counter,
)
from .removed_names import refuse_second_start
from .resp_address import addresses, begin_port
from .runtime_files import RuntimeFiles, adopt_libraries, remove_sockets
from .security_findings import doubtful_passwords, missing_files
from .sizing import existing_sizes
from .startup_data.capacity import with_capacity
from .startup_data.data_source import (
    add_region,
    begin_worker,
    note_saved,
    sign_off,
    start_data,
    why_empty,
    with_slot_table,
)
from .startup_data.partial_data import with_forbidden_slots
from .startup_data.privacy import Privacy
from .watch import Supervisor

_HOST_LIMITS: Final = {
    errno.EMFILE: "the file descriptor limit (ulimit -n, LimitNOFILE=)",
    errno.EAGAIN: "the process limit (ulimit -u, TasksMax=, a container's limit of pids)",
}


def run(config: Config, launch: Launch | None = None) -> int:
    """Run an instance in the foreground until SIGTERM or SIGINT; returns one of `exit_codes`.

    Prints one line on stdout when ready; what keeps it from starting is one line on stderr.
    `launch`: a client has started it, and is told instead.
    """
    configure_logs(config.log.log_level, config.log.log_format)
    interrupt_at_signals()
    try:
        return _run(config, launch)
    except ConfigError as error:
        return complain(error, exit_codes.BAD_CONFIG, launch)
    except InstanceExists as error:
        return complain(error, exit_codes.INSTANCE_EXISTS, launch)
    except (ShmcacheError, OSError) as error:
        if isinstance(error, OSError) and (limit := _HOST_LIMITS.get(error.errno or 0)):
            return complain(f"{error}: raise {limit}, or lower --workers or --resp-processes", exit_codes.START_FAILED, launch)
        return complain(error, exit_codes.START_FAILED, launch)
    except KeyboardInterrupt:
        return complain("stopped during start-up", exit_codes.STOPPED, launch)


def complain(error: Exception | str, code: int, launch: Launch | None) -> int:
    print(f"shmcache: {shown(str(error))}", file=sys.stderr)
    if launch:
        launch.fail(shown(str(error)))
    return code


def _run(config: Config, launch: Launch | None) -> int:
    started = time.monotonic()
    allowed = allowance()
    plan = _plan(config, allowed)
    # All that is wrong with the configuration is said before anything is touched.
    settings: dict[Kind, Sequence[Any]] = {kind: kind.settings(config, plan) for kind in KINDS}
    begins = {kind: kind.begins(config) for kind in KINDS}
    if launch and settings[AGENT]:
        raise ConfigError("cluster: an auto-started instance cannot be a node: start it with `shmcache serve`")
    if config.security.operator_keys:
        endpoints = [*(relay.relay_listen for relay in settings[RELAY]), *(agent.listen for agent in settings[AGENT])]
        check_operator_keys(config.security.operator_keys, config.security.curve, endpoints)
    prepare_runtime_dir(plan.folder, plan.gid)
    refuse_second_start(plan.folder, plan.instance)
    adopt_libraries(plan.folder, plan.instance, plan.gid, former_runtime_dirs())
    log = logger(process="supervisor", instance=plan.instance, pid=os.getpid())
    # Given back in the reverse order, the name of the instance last: the next start finds all the rest free.
    with contextlib.ExitStack() as held:
        traits = Trait.PRIVATE_MARK | (Trait.BACKGROUND if launch else Trait.NONE)
        directory = _take_name(config, plan, held, traits | (Trait.ACKS if config.replication.ack != "0" else Trait.NONE))
        steps = Steps(directory, log)
        joined = next((check_cluster(config, agent, steps, log) for agent in settings[AGENT]), None)
        plan = with_capacity(config, plan, allowed.memory_bytes, log)
        plan = with_slot_table(config, plan, is_sharded=joined is not None and joined.is_sharded)
        directory.update(slots=plan.table.packed)
        settings[WORKER] = WORKER.settings(config, plan)
        remove_sockets(plan.folder, plan.instance)
        recorder = held.enter_context(Recorder(plan, log))
        if settings[GATEWAY]:
            settings[GATEWAY] = begin_port(config, plan, settings[GATEWAY], held, log)
            settings[AGENT] = [with_redis_ports(agent, settings[GATEWAY][0]) for agent in settings[AGENT]]
        else:
            remove_users_counter(plan.instance)
        absent = [missing["text"] for missing in missing_files(config)]
        for text in absent:
            log.warning("a security file is missing", detail=text)
        doubts = [doubt["text"] for doubt in doubtful_passwords(config)]
        for text in doubts:
            log.warning("a password may not be the intended one", detail=text)
        privacy = held.enter_context(contextlib.closing(Privacy(config)))
        if config.persistence.data_dir:
            _take_folder(config, plan, held, privacy)
        others = 1 + sum(len(settings[kind]) for kind in KINDS if begins[kind] and kind is not WORKER)
        _check_space(config, plan, others, allowed.memory_bytes, log)
        if joined is not None and joined.restored is not None:
            # Before the data, so that no interrupted start leaves them without it.
            joined.restored.store(config.persistence.data_dir)
        found = start_data(config, plan, log, steps, (joined, settings[AGENT][0]) if joined else None)
        settings[WORKER] = [begin_worker(found, worker, config) for worker in settings[WORKER]]
        if joined is not None:
            settings[WORKER] = [with_forbidden_slots(config, joined, worker) for worker in settings[WORKER]]
        privacy.begin(found)
        begins[RELAY] |= found.needs_relay
        settings[RELAY] = [replace(relay, ancestry=found.ancestry) for relay in settings[RELAY]]
        if config.persistence.data_dir and (launch or config.instance.idle_timeout):
            settings[KEEPER] = [replace(keeper, saves_last=True) for keeper in settings[KEEPER]]
        if launch and is_local_only(config) and not begins[RELAY]:
            begins[ROUTER] = begins[HUB] = False
        if joined is not None and joined.is_sharded:
            directory.update(is_sharded=True)
        with uninterrupted():
            children = {kind: [Child(kind, each, number) for number, each in enumerate(settings[kind])] for kind in KINDS}

        if found.restore is not None:
            steps.begin_restore()

        def announce(keys: int, lacks_data: str) -> None:
            warning = _warn_of_last_stop(config, bool(found.warm), log)
            if found.has_gap and not warning:
                log.error("the append-only file has a gap; the writes after it are lost")
                warning = " (INCOMPLETE: the append-only file has a gap, and the writes after it are lost)"
            source = (found.text(keys) if keys else why_empty(found, config)) + warning
            recorder.begin(f"{source}; {plan.workers} worker(s), {format_size(config.memory.memory)}", not keys)
            if launch:
                return launch.succeed()
            endpoints = [e for e in directory.current.router_endpoints if e.startswith("tcp:")]
            _say_ready(
                f"shmcache {plan.instance!r} is "
                + (f"not ready for reads, it has no data yet ({lacks_data}): " if lacks_data else "ready: ")
                + f"{plan.workers} worker(s), "
                f"{format_size(config.memory.memory)}, "
                f"{found.text(keys)}{warning}, "
                f"{', '.join(endpoints) or 'this host only'}, "
                + "".join(f"{what} at {address}, " for what, address in ports())
                + ready_text(config)
                + f"pid {os.getpid()}, "
                f"started in {time.monotonic() - started:.2f} s"
                + "".join(f". WARNING: {text}" for text in absent + doubts),
                log,
            )

        def keep() -> Child:
            """Data on disk of an instance that was started without a folder for them, as Redis' users ask for it by BGSAVE. Raises ConfigError."""
            try:
                with contextlib.ExitStack() as folder:
                    _take_folder(config, plan, folder, privacy)
                    add_region(plan, data_folder(config), log)
                    held.push(folder.pop_all())
            except (OSError, LayoutMismatch, NoSpace) as error:
                raise ConfigError(f"cannot use the data directory {data_folder(config)}: {getattr(error, 'strerror', error)}; choose another with --data-dir") from None
            return children[KEEPER][0]

        def ports() -> list[tuple[str, str]]:
            http = [one for metrics in children[METRICS] for one in _http_addresses(metrics.settings)]
            return http + addresses(settings[GATEWAY])

        def first_of(kind: Kind) -> Child:
            return children[kind][0]

        gateways = [figures_path(str(plan.folder), plan.instance, gateway.number) for gateway in settings[GATEWAY]]
        lifetime = Lifetime(directory, config.instance.idle_timeout / 1000, gateways, launch)
        held.callback(lifetime.close)
        on_demand: dict[str, Callable[[], Child]] = {KEEPER.role: keep}
        on_demand |= {kind.role: partial(first_of, kind) for kind in (RELAY, ROUTER, HUB) if children[kind]}
        supervisor = Supervisor(
            directory,
            [child for kind in KINDS if begins[kind] for child in children[kind]],
            on_demand,
            (requests_path(plan.folder, plan.instance), plan.gid),
            log,
            announce,
            workers_first=bool(found.warm),
            files=RuntimeFiles(plan.folder, plan.instance),
            lifetime=lifetime,
            ports=ports,
            privacy=privacy,
            recorder=recorder,
            steps=steps,
            worker_timeout_s=config.instance.worker_timeout / 1000,
            config=config,
        )
        try:
            code = supervisor.run()
        finally:
            supervisor.close()
        # If the name was removed, the objects under it may be a successor's.
        if directory.is_current or (launch and not is_running(plan.instance)):
            _leave(config, plan, log, steps, has_unsaved=bool(supervisor.unsaved))
        if supervisor.unsaved:
            log.error(unsaved_message(plan.instance, supervisor.unsaved))
        return code


def _warn_of_last_stop(config: Config, is_warm: bool, log: Any) -> str:
    """Log that the last stop left writes off the disk, if it did. Returns words for the ready line if they are lost."""
    if not config.persistence.data_dir or not (cause := markers.unsaved_cause(data_folder(config))):
        return ""
    markers.forget_unsaved(data_folder(config))
    if is_warm:
        log.warning("the last stop left writes off the disk; /dev/shm still has them", cause=cause)
        return ""
    log.error("the last stop left writes off the disk; they are lost", cause=cause)
    return f" (INCOMPLETE: the last stop left writes off the disk: {shown(cause)})"


def _say_ready(line: str, log: Any) -> None:
    print(with_priority("info", line) if is_journal(sys.stdout) else line, flush=True)
    try:
        notify_ready(line)
    except OSError as error:
        log.warning("cannot notify the service manager", reason=str(error))


def _plan(config: Config, allowed: Allowance) -> Plan:
    """Raises ConfigError."""
    taken = bound_cores(config.instance.name) if config.instance.pin else frozenset[int]()
    folder, gid = runtime_dir(config.instance.runtime_dir), group_id(config.instance.group)
    existing = None if config.instance.cold else existing_sizes(config.instance.name)
    # Later starts have larger epochs, so that remote clients see that the slot table may be another one.
    plan = make_plan(config, os.sched_getaffinity(0), folder, gid, epoch=int(time.time()), quota_cores=allowed.cores, taken=taken, existing=existing)
    replication = config.replication
    Security(**security_settings(config)).check(
        [*config.network.listen, *filter(None, [replication.relay_listen])], [*replication.peers, *filter(None, [replication.replica_of])]
    )
    return plan


@uninterrupted()
def _take_name(config: Config, plan: Plan, held: contextlib.ExitStack, traits: Trait) -> DirectoryWriter:
    """Be the instance of this name, until `held` is closed. Raises InstanceExists, NoSpace."""
    snapshot = new_snapshot(plan.instance, plan.workers, plan.epoch, config.limits.message_size)
    try:
        directory = DirectoryWriter.create(snapshot, mode=0o640 if plan.gid >= 0 else 0o600, gid=plan.gid, traits=traits)
    except OSError as error:
        raise NoSpace(f"cannot create the directory of {plan.instance!r} in /dev/shm: {error.strerror}") from None

    def give_back(kind: type[BaseException] | None, *_: object) -> None:
        if directory.is_current:
            remove_sockets(plan.folder, plan.instance)
        # A start that failed must not leave half-made regions.
        if kind is not None and config.instance.ephemeral and not unsaved.is_in_memory(plan.instance):
            remove_regions(plan.instance)
        with contextlib.suppress(OSError):
            directory.retire()
        directory.close()

    held.push(give_back)
    return directory


def _take_folder(config: Config, plan: Plan, held: contextlib.ExitStack, privacy: Privacy) -> None:
    """Be the only one that keeps data in the folder. Raises ConfigError."""
    held.callback(os.close, hold_folder(data_folder(config), f"instance {plan.instance}"))
    automatic = instance_for(str(data_folder(config)))
    if automatic != plan.instance and any(item.name.endswith(".data") for item in list_objects(automatic)):
        raise ConfigError(
            f"the latest writes to {data_folder(config)} may be only in the memory of its killed instance {automatic!r}: "
            f"write once through a Cache with this data_dir and run `shmcache stop {automatic}`, or discard them with --purge"
        )
    privacy.take_folder(data_folder(config))


def _http_addresses(settings: Any) -> list[tuple[str, str]]:
    """With the ports in force, and without the page's token: the ready line goes into logs."""
    metrics = [("metrics", f"http://{settings.listen.rpartition(':')[0]}:{settings.port}/metrics")] if settings.listen else []
    return metrics + ([("page", f"port {settings.page_port} (see `shmcache page`)")] if settings.page_port else [])


def _check_space(config: Config, plan: Plan, other_processes: int, limit_bytes: int | None, log: Any) -> None:
    """Say what is to be expected of this host's memory, of which the control group may use `limit_bytes`. Raises NoSpace."""
    needed = needed_bytes(config.memory.memory, plan.log_bytes, plan.workers)
    space = os.statvfs(SHM)
    own = sum(item.allocated_bytes for item in list_objects(plan.instance))
    warning = check_space(
        needed,
        space.f_blocks * space.f_frsize,
        space.f_bavail * space.f_frsize + own,
    )
    if warning:
        log.warning("low free space in /dev/shm", detail=warning)
    demand = Demand(config.memory.memory, plan.workers * plan.log_bytes, plan.workers, other_processes, not config.memory.policy.startswith("allkeys"))
    if limit_bytes is not None and (detail := check_limit(demand, limit_bytes)):
        if "memory" in config.memory.model_fields_set:
            raise NoSpace(detail)
        log.warning("low memory limit in this container", detail=detail)
    if _engine.DEBUG_BUILD:
        log.warning("the engine is a debug build, which is many times slower")


def _leave(config: Config, plan: Plan, log: Any, steps: Steps, *, has_unsaved: bool) -> None:
    """After the stop: keep the regions for a warm start, or remove them, unless they hold writes that the disk should have."""
    if not has_unsaved:
        note_saved(config, plan)
    if config.instance.ephemeral and not has_unsaved:
        LibrariesFile(plan.folder, plan.instance, plan.gid).remove()
        freed = remove_regions(plan.instance, keep_marks=bool(config.persistence.data_dir), progress=steps.begin("cleanup"))
        log.info("stopped, regions removed", freed_bytes=freed)
        return
    sign_off(config, plan, log)
    kept = sum(item.allocated_bytes for item in list_objects(plan.instance))
    log.info("stopped, regions stay in /dev/shm for a warm start", kept_bytes=kept, kept=format_size(kept))
