"""The checks of one instance: pure functions of the facts that `instance_facts.py` reads."""

import math
import shlex
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from shmcache.limits import HISTORY_STALL_S, LOOKUP_STALL_S, REPLICA_BEHIND_S
from shmcache.observation.backups import backup_troubles
from shmcache.observation.demand import Demand as Demand

from ..status import aside_text
from .checks import DESCRIPTORS_ADVISED, MIB, Check, Level, command_for, quoted

SHARD_BYTES_MIN: Final = 8 * MIB
DESCRIPTORS_SHARE_MAX: Final = 0.8
CHANNEL_BYTES_NOTABLE: Final = 128 * MIB
CROSS_SHARE_MAX: Final = 0.1
CROSS_WORKERS_MIN: Final = 8
CROSS_SHARE_FEW_WORKERS_MAX: Final = 0.5
CROSS_COMMANDS_MIN: Final = 10_000
SYNC_MS_MAX: Final = {"always": 10, "everysec": 500}
IMAGE_HOME: Final = "/var/lib/shmcache"
"""In the image it belongs to the server's user, and so does a new volume there."""
LOCAL_DISKS: Final = "df -hlT -x tmpfs -x devtmpfs"


@dataclass(frozen=True, slots=True)
class Process:
    role: str
    pid: int
    descriptors: int
    descriptors_max: int
    engine: str
    """Inode of the native module that it has loaded; empty if unknown."""
    is_outdated: bool
    """Whether that file was replaced since."""


def _set_property(unit: str, setting: str) -> str:
    return shlex.join(["systemctl", "set-property", unit, setting]) if unit else ""


def check_memory(instance: str, demand: Demand, limit_bytes: int | None, others_bytes: int, unit: str, setting: str = "MemoryMax") -> Check:
    """`others_bytes`: the demand of other instances in its control group. `unit`: its systemd unit, if it has one; `setting`: what limits it there."""
    name, needed = f"container memory of {instance}", demand.total_bytes + others_bytes
    finding = f"the instance can grow to {demand.total_bytes // MIB} MB"
    if limit_bytes is None:
        return Check(name, "ok", f"no limit, {finding}")
    finding = f"limit {limit_bytes // MIB} MB, {finding}"
    if others_bytes:
        finding += f", other instances {others_bytes // MIB} MB"
    if needed <= limit_bytes:
        return Check(name, "ok", finding)
    limit, fitting = math.ceil(needed / MIB), demand.fitting_mib(limit_bytes - others_bytes)
    advice = "the kernel may kill or throttle the instance as it fills: raise the limit"
    command, option = _set_property(unit, f"{setting}={limit}M"), ""
    if fitting * MIB >= demand.workers * SHARD_BYTES_MIN:
        advice += ", or lower --memory, which may evict keys"
        option = f"--memory {fitting}MB"
        command = command or command_for(instance, "exec", "CONFIG", "SET", "maxmemory", f"{fitting}mb")
    return Check(name, "fail", finding, advice, command, option, f"--memory={limit}m")


def check_channels(instance: str, sizes: Sequence[int], spare_bytes: int | None) -> Check:
    """`sizes`: of its shared-memory channels. `spare_bytes`: what its container has left when the instance is full."""
    name, finding = f"channels of {instance}", f"{len(sizes):,} to the workers, up to {math.ceil(sum(sizes) / MIB)} MB in addition to --memory"
    if spare_bytes is None or sum(sizes) <= max(spare_bytes, CHANNEL_BYTES_NOTABLE):
        return Check(name, "ok", finding)
    advice = "raise the container's memory limit by that much, or use fewer client processes"
    return Check(name, "warn", finding, advice, command_for(instance, "stats clients"))


def check_cross_shard(instance: str, workers: int, cross_commands: int, commands: int) -> Check:
    name, share = f"cross-shard commands of {instance}", min(1, cross_commands / max(1, commands))
    finding = f"{100 * share:.1f} % of the workers' commands"
    share_max = CROSS_SHARE_MAX if workers >= CROSS_WORKERS_MIN else CROSS_SHARE_FEW_WORKERS_MAX
    if share <= share_max or workers == 1 or cross_commands < CROSS_COMMANDS_MIN:
        return Check(name, "ok", finding)
    advice = (
        "they do not get faster with more workers. Job queues belong in a separate instance, with `--workers 1 --policy noeviction`. "
        "Otherwise, give the keys of one transaction a common {hash tag}"
    )
    return Check(name, "warn", finding, advice, command_for(instance, "top"))


def check_quota(instance: str, workers: int, cores: float | None, throttled: int, unit: str, cpus: int) -> Check:
    """`throttled`: by how much `nr_throttled` of its control groups grew during the check. `cpus`: the host's; Docker refuses a larger quota."""
    name = f"CPU quota of {instance}"
    if cores is None:
        return Check(name, "ok", "none")
    finding = f"{workers} workers, {cores:g} CPUs" + (", throttled right now" if throttled else "")
    if cores >= cpus or (workers <= cores and not throttled):
        return Check(name, "ok", finding)
    wanted, fewer = min(cpus, max(workers, math.ceil(cores)) + 1), max(1, int(cores))
    advice, option = ("raise the quota, or start fewer workers", f"--workers {fewer}") if fewer < workers else ("raise the quota", "")
    return Check(name, "warn", finding, advice, _set_property(unit, f"CPUQuota={100 * wanted}%"), option, f"--cpus={wanted}")


def check_descriptors(instance: str, processes: Sequence[Process]) -> Check:
    name = f"descriptors of {instance}"
    worst = max(processes, key=lambda process: process.descriptors / max(1, process.descriptors_max))
    finding = f"{worst.role} uses {worst.descriptors} of {worst.descriptors_max}"
    if worst.descriptors < DESCRIPTORS_SHARE_MAX * worst.descriptors_max:
        return Check(name, "ok", finding)
    limit = max(DESCRIPTORS_ADVISED, 2 * worst.descriptors_max)
    advice = f"raise the limit now, and for the next start (LimitNOFILE={limit})"
    level: Level = "fail" if worst.descriptors >= worst.descriptors_max else "warn"
    return Check(name, level, finding, advice, f"prlimit --pid {worst.pid} --nofile={limit}", container_option=f"--ulimit nofile={limit}")


def check_swap(instance: str, swapped_bytes: int, unit: str, limit_bytes: int | None = None) -> Check:
    name = f"swap of {instance}"
    if not swapped_bytes:
        return Check(name, "ok", "nothing is swapped out")
    finding = f"{math.ceil(swapped_bytes / MIB)} MB of its regions are swapped out"
    advice = "reads of swapped pages wait for the disk: disable swap for the instance; pages are swapped in when read"
    command = _set_property(unit, "MemorySwapMax=0") or "sysctl vm.swappiness=0"
    option = f"--memory-swap={math.ceil(limit_bytes / MIB)}m" if limit_bytes else ""
    return Check(name, "warn", finding, advice, command, container_option=option)


def check_releases(instance: str, processes: Sequence[Process]) -> Check:
    """The supervisor comes first. A rolling restart replaces all others."""
    name = f"release of {instance}"
    supervisor, *children = processes
    engines = {child.engine for child in children} - {""}
    if len(engines) > 1 or any(child.is_outdated for child in children):
        finding = "its processes run different installations" if len(engines) > 1 else "the package was replaced"
        return Check(name, "warn", finding, "load the installed release with a rolling restart", command_for(instance, "restart", "--rolling"))
    if supervisor.is_outdated:
        return Check(name, "ok", "up to date, except for the supervisor, which is upgraded at the next full restart")
    return Check(name, "ok", "up to date")


def check_heartbeats(instance: str, silent_s: Sequence[float]) -> Check:
    """`silent_s`: by shard, the time since its worker's last tick."""
    name = f"shards of {instance}"
    if silent := [str(shard) for shard, seconds in enumerate(silent_s) if seconds > HISTORY_STALL_S]:
        finding = f"no heartbeat for {max(silent_s):.0f} s from worker {', '.join(silent)}"
        return Check(name, "warn", finding, "the worker is dead, stopped or executing a long command", command_for(instance, "history"))
    return Check(name, "ok", "all workers are running")


def check_free_memory(instance: str, blockers: Sequence[tuple[str, int, int] | None]) -> Check:
    """`blockers`: by shard, `_engine.release_blocker`."""
    name = f"free memory of {instance}"
    lasting = [each for each in blockers if each and (each[0] != "lookup" or each[2] > 1000 * LOOKUP_STALL_S)]
    if not lasting:
        return Check(name, "ok", "no reader keeps it from going back to the system")
    reason, pid, waited_ms = max(lasting, key=lambda blocker: blocker[2])
    reader, command = f"process {pid}" if pid else "a process", command_for(instance, "stats clients")
    if reason == "lookup":
        cause, advice = f"{reader} is stopped in the middle of a lookup", "continue or end that process"
    elif reason == "no barrier":
        cause, advice = "the kernel refuses membarrier", "allow that system call in the server's seccomp filter"
        command = command_for(instance, "status")
    else:
        cause = f"{reader} reads without /proc or without file locks"
        advice = "restart that process with /proc mounted and file locks allowed"
    finding = f"{len(lasting)} shard(s) cannot give memory back to the system, for {waited_ms // 1000} s now: {cause}"
    return Check(name, "warn", finding, advice, command)


def check_disk(instance: str, keeper: Mapping[str, Any], free_bytes: int, used_bytes: int) -> Check:
    """`keeper`: its `status`. Before the first snapshot, the memory in use stands for a snapshot's size."""
    name, folder = f"disk of {instance}", keeper["data_dir"]
    snapshot = keeper["last_snapshot"]["bytes"] if keeper["last_snapshot"] else used_bytes
    segment = keeper["segment_bytes_max"] if keeper["aof"] else 0
    needed = 2 * snapshot + 2 * segment
    finding = f"{free_bytes // MIB} MB free at {folder}, {math.ceil(needed / MIB)} MB needed"
    if free_bytes > needed:
        return Check(name, "ok", finding)
    option = "--snapshot-keep 1" if len(keeper["snapshots"]) > 1 else ""
    level: Level = "fail" if free_bytes <= snapshot else "warn"
    return Check(name, level, finding, "free disk space, or move the data directory to a larger disk", f"du -h {quoted(folder)}", option)


def check_file_system(instance: str, folder: str, kind: str) -> Check:
    name, finding = f"data folder of {instance}", f"{folder} is on {kind}"
    advice = "stop the instance and move the data directory to a local disk"
    if kind in ("tmpfs", "ramfs"):
        return Check(name, "warn", f"{finding}: the data is lost at a reboot", advice, LOCAL_DISKS)
    if kind in ("overlay", "fuse.fuse-overlayfs"):
        option = "-v " + quoted(f"shmcache-{instance}:{IMAGE_HOME if folder.startswith(IMAGE_HOME + '/') else folder}")
        advice = "back up the data directory, then move it to a volume"
        return Check(name, "warn", f"{finding}: the data is removed with the container", advice, container_option=option)
    if kind in ("nfs", "nfs4", "cifs", "smb3"):
        return Check(name, "warn", f"{finding}: fsync and file locks depend on the network", advice, LOCAL_DISKS)
    return Check(name, "ok", finding)


def check_sync(instance: str, folder: str, policy: str, times_ms: Sequence[float]) -> Check:
    name, p99 = f"sync time of {instance}", sorted(times_ms)[math.ceil(0.99 * len(times_ms)) - 1]
    finding = f"p99 {p99:.1f} ms at {folder}, with aof {policy}"
    if p99 <= SYNC_MS_MAX.get(policy, math.inf):
        return Check(name, "ok", finding)
    advice = "use a --data-dir on a faster disk"
    if p99 > SYNC_MS_MAX["everysec"]:
        return Check(name, "warn", finding, advice, LOCAL_DISKS)
    command = command_for(instance, "exec", "CONFIG", "SET", "appendfsync", "everysec")
    return Check(name, "warn", finding, f"{advice}, or --aof everysec, which can lose a second of writes", command, "--aof everysec")


def check_snapshot(instance: str, keeper: Mapping[str, Any]) -> Check:
    name = f"snapshots of {instance}"
    if keeper["snapshot_overdue"]:
        finding = f"overdue: {keeper['last_error'] or 'the snapshot is slow'}"
        return Check(name, "warn", finding, "fix the cause, then save a snapshot", command_for(instance, "snapshot save"))
    return Check(name, "ok", f"{len(keeper['snapshots'])} on disk")


def check_backups(instance: str, keeper: Mapping[str, Any]) -> Iterator[Check]:
    name = f"backups of {instance}"
    if troubles := "; ".join(backup_troubles(keeper)):
        yield Check(name, "fail", troubles, "check the disk and the archive's store; the keeper retries by itself", command_for(instance, "status"))
    elif archive := keeper["archive"]:
        yield Check(name, "ok", f"the archive is {archive['lag_s']:.0f} s behind the disk")
    if finding := keeper["short_window"]:
        advice = "use a larger disk, or a shorter --snapshot-every"
        yield Check(f"recovery window of {instance}", "warn", finding, advice, f"du -h {quoted(keeper['data_dir'])}")


def check_aside(instance: str, keeper: Mapping[str, Any]) -> Iterator[Check]:
    """An operator knows about the sets that `snapshot restore` has made, so those are no warning."""
    name, sets = f"replaced data of {instance}", keeper["aside"]
    finding = "; ".join(map(aside_text, sets))
    if automatic := [saved["path"] for saved in sets if saved["automatic"]]:
        advice = "if keys are missing, serve a copy of these files with --data-dir; otherwise delete them"
        yield Check(name, "warn", finding, advice, f"du -sh {' '.join(map(quoted, automatic))}")
    elif sets:
        yield Check(name, "ok", finding)


def check_replication(instance: str, relay: Mapping[str, Any]) -> Check:
    """`relay`: its answer to `replicas`."""
    name, troubles = f"replication of {instance}", []
    if conflicts := relay["conflicts"]:
        text = f"in conflict with {', '.join(one['instance'] for one in conflicts)}"
        return Check(name, "fail", text, conflicts[0]["reason"], command_for(instance, "replicas"))
    if relay["role_error"]:
        advice = "repair the data directory's disk, or a reboot brings an earlier role back"
        return Check(name, "fail", f"the role is not stored: {relay['role_error']}", advice, command_for(instance, "replicas"))
    # Only a cluster node reports "move". Its agent ends a pause.
    if relay["paused"] and "move" not in relay:
        advice = "wait for its target, repeat the switchover, or promote one of the two"
        return Check(name, "fail", "an unfinished switchover has paused writes", advice, command_for(instance, "replicas"))
    for link in relay["links"]:
        if link["state"] != "following":
            troubles.append(f"not replicating from {link['upstream']} ({link['last_error'] or link['state']})")
        elif (link["lag_ms"] or 0) > 1000 * REPLICA_BEHIND_S:
            troubles.append(f"the instance is {link['lag_ms'] / 1000:.0f} s behind {link['upstream']}")
    for replica in relay["replicas"]:
        if not replica["connected"]:
            troubles.append(f"replica {replica['name']} has been silent for {replica['silent_ms'] / 1000:.0f} s")
        elif replica["lag_ms"] > 1000 * REPLICA_BEHIND_S:
            troubles.append(f"replica {replica['name']} is {replica['lag_ms'] / 1000:.0f} s behind")
    if troubles:
        advice = "start the other instance, or check its load and the network; replicas catch up automatically"
        return Check(name, "warn", "; ".join(troubles), advice, command_for(instance, "replicas"))
    return Check(name, "ok", f"{relay['role']}, {len(relay['replicas'])} replica(s)")
