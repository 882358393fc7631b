"""What the regions, /proc, the keeper and the relay say about a running instance. Decides nothing."""

import contextlib
import os
import re
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, Final

import psutil

from shmcache._engine import release_blocker
from shmcache.observation.cluster_status import read_status
from shmcache.observation.cluster_text import with_node_names
from shmcache.observation.figures import Figures
from shmcache.protocol.releases import RELEASE, full_restart
from shmcache.protocol.shm.names import region_name
from shmcache.protocol.shm.regions import opened
from shmcache.server.supervisor import cgroups
from shmcache.server.supervisor.regions import ShmObject
from shmcache.server.supervisor.stop import holds_directory

from ..status import import_text
from . import instance_checks as checks
from .checks import Check, command_for, quoted
from .instance_checks import Demand, Process
from .security_checks import read_findings, security_checks

ASK_S: Final = 3.0
_THROTTLE_WATCH_S: Final = 0.5
_SYNCS: Final = 100
_SYNC_BYTES: Final = 800
_SYNCS_S_MAX: Final = 5.0


def _read(pid: int, file: str) -> str:
    return os.fsdecode(Path(f"/proc/{pid}/{file}").read_bytes())


def loaded_engine(maps: str) -> tuple[str, bool]:
    """Its inode, and whether the file is gone. By the file's name alone: pip moves it before it removes it."""
    found = re.search(r" (\d+) +/.*/_engine\.[\w.-]*so( \(deleted\))?$", maps, re.MULTILINE)
    return (found[1], bool(found[2])) if found else ("", False)


def _processes(supervisor: int) -> Iterator[Process]:
    parent = psutil.Process(supervisor)
    for process in [parent, *parent.children()]:
        with contextlib.suppress(OSError, psutil.Error):
            title = re.match(r"shmcache \S+: (\w+(?: \d+)?)", " ".join(process.cmdline()))
            role = "supervisor" if process is parent else title[1] if title else f"pid {process.pid}"
            # psutil's memory maps have no inodes.
            engine = loaded_engine(_read(process.pid, "maps"))
            # psutil's `rlimit` needs CAP_SYS_RESOURCE for another user's process, which root lacks in a container.
            if limit := re.search(r"Max open files +(\d+)", _read(process.pid, "limits")):
                yield Process(role, process.pid, process.num_fds(), int(limit[1]), *engine)


def swapped_regions(pid: int, instance: str) -> dict[str, int]:
    """Bytes by path. For shared memory, `swap` counts the object's pages, whichever process has touched them."""
    found: dict[str, int] = {}
    for mapping in psutil.Process(pid).memory_maps(grouped=False):
        if mapping.path.startswith(f"/dev/shm/shmcache.{instance}."):
            found[mapping.path] = max(found.get(mapping.path, 0), mapping.swap)
    return found


def unit_of(cgroup: str) -> str:
    """The instance's own systemd service. Another one that it runs in, such as cron's, is not ours to change."""
    found = re.search(r":/system\.slice/(?:.*/)?([^/\n]*shmcache[^/\n]*\.service)$", cgroup, re.MULTILINE)
    return found[1] if found else ""


def _sees_cgroups_of(pid: int) -> bool:
    """Another container has its own limits under the same path."""
    with contextlib.suppress(OSError):
        return os.path.samefile(f"/proc/{pid}/root/sys/fs/cgroup", "/sys/fs/cgroup")
    return True


def _file_system(pid: int, folder: str) -> str:
    device = os.stat(folder).st_dev
    pattern = rf"^\d+ \d+ {os.major(device)}:{os.minor(device)} .* - (\S+)"
    found = re.search(pattern, _read(pid, "mountinfo"), re.MULTILINE)
    return found[1] if found else "an unknown file system"


def _sync_times_ms(folder: str) -> list[float]:
    """Appends to a file without a name, so that nothing is left behind."""
    times: list[float] = []
    with tempfile.TemporaryFile(dir=folder, buffering=0) as file:
        while len(times) < _SYNCS and sum(times) < 1000 * _SYNCS_S_MAX:
            began = time.monotonic()
            file.write(os.urandom(_SYNC_BYTES))
            os.fdatasync(file.fileno())
            times.append(1000 * (time.monotonic() - began))
    return times


def _release_blocker(instance: str, shard: int) -> tuple[str, int, int] | None:
    with opened(region_name(instance, shard, "hints")) as hints:
        return release_blocker(hints)


class Running:
    """An instance that serves. `status`: as `shmcache status` has it."""

    def __init__(self, status: dict[str, Any], figures: Figures, objects: Sequence[ShmObject]) -> None:
        """Raises OSError, EngineError, ShmcacheError, psutil.Error."""
        self.name, self._pid, workers = status["instance"], status["pid"], len(status["shards"])
        self._figures, self._keeper, self._relay = figures, figures.keeper, figures.relay
        self._blockers = [_release_blocker(self.name, shard) for shard in range(workers)]
        # In another pid namespace the same number is another process.
        self._processes = list(_processes(self._pid)) if holds_directory(self._pid, self.name) else []
        self._cgroup = _read(self._pid, "cgroup") if self._processes else ""
        logs = sum(item.size_bytes for item in objects if item.name.endswith(".log"))
        uses_reserve = not all(shard["policy"].startswith("allkeys") for shard in figures.headers.values())
        self.demand = Demand(figures.total("memory_bytes"), logs, workers, max(1, len(self._processes) - workers), uses_reserve)
        self.allocated_bytes = sum(item.allocated_bytes for item in objects)
        self.client_processes: int = status.get("client_processes", 0)
        self._import, self._release = status.get("import"), status["release"]
        self.replicates = bool(self._relay and (self._relay["links"] or self._relay["replicas"]))

    def checks(self, all_running: Sequence["Running"], times_disk: bool) -> Iterator[Check]:
        figures = self._figures
        yield checks.check_heartbeats(self.name, [figures.time - header["heartbeat_ms"] / 1000 for header in figures.headers.values()])
        yield checks.check_free_memory(self.name, self._blockers)
        yield checks.check_cross_shard(self.name, len(figures.headers), figures.total("cross_commands"), figures.total("commands"))
        for part, exists, answer in (("keeper", figures.aof, self._keeper), ("relay", figures.words, self._relay)):
            if exists and not answer:
                finding, command = f"it did not answer within {ASK_S:g} s", command_for(self.name, "history")
                yield Check(f"{part} of {self.name}", "warn", finding, "check whether the process crashed", command)
        if self._import:
            advice = "end the import with --cutover or --abort"
            yield Check(f"import into {self.name}", "warn", import_text(self._import), advice, "shmcache import --help")
        yield from security_checks(self.name, read_findings(self.name, ASK_S))
        if self._relay:
            yield checks.check_replication(self.name, with_node_names(self._relay, figures.cluster))
        if figures.cluster:
            # Most instances need neither this nor the HTTP library.
            from .cluster_facts import node_checks

            # The reading is old if other instances were slow to answer.
            yield from node_checks(self.name, read_status(self.name) or figures.cluster)
        if self._keeper:
            yield checks.check_snapshot(self.name, self._keeper)
            yield from checks.check_backups(self.name, self._keeper)
            yield from checks.check_aside(self.name, self._keeper)
        if not self._processes or not _sees_cgroups_of(self._pid):
            finding = "not visible from here: limits and disk are not checked"
            advice = "run doctor as the instance's user, in its container (podman exec)"
            yield Check(f"processes of {self.name}", "warn", finding, advice, command_for(self.name, "doctor"))
            return
        yield from self._process_checks(all_running)
        if self._keeper:
            try:
                yield from self._disk_checks(self._keeper, times_disk)
            except OSError as error:
                finding, folder = f"{self._keeper['data_dir']}: {error.strerror}", quoted(self._keeper["data_dir"])
                advice = "the data directory must exist, be writable and have free space"
                yield Check(f"disk access of {self.name}", "warn", finding, advice, f"ls -ld {folder} && df -h {folder}")

    def _process_checks(self, all_running: Sequence["Running"]) -> Iterator[Check]:
        proc, unit = Path(f"/proc/{self._pid}"), unit_of(self._cgroup)
        allowed, throttled = cgroups.allowance(proc), 0
        if allowed.cores is not None:
            before = cgroups.throttled_periods(proc)
            time.sleep(_THROTTLE_WATCH_S)
            throttled = max(0, cgroups.throttled_periods(proc) - before)
        others = sum(each.demand.total_bytes for each in all_running if each is not self and each._cgroup == self._cgroup)
        yield checks.check_memory(self.name, self.demand, allowed.memory_bytes, others, unit, allowed.memory_setting)
        spare = None if allowed.memory_bytes is None else allowed.memory_bytes - others - self.demand.total_bytes
        yield checks.check_channels(self.name, self._channel_sizes(), spare)
        yield checks.check_quota(self.name, self.demand.workers, allowed.cores, throttled, unit, os.cpu_count() or 1)
        yield checks.check_descriptors(self.name, self._processes)
        yield checks.check_swap(self.name, self._swapped_bytes(), unit, allowed.memory_bytes)
        if self._release >= RELEASE:
            yield checks.check_releases(self.name, self._processes)
        else:
            yield Check(f"release of {self.name}", "warn", "it runs the previous release", full_restart(self.name), command_for(self.name, "stop"))

    def _channel_sizes(self) -> list[int]:
        """Workers map no other memfd. Two workers may map the same one."""
        sizes = {}
        for process in (process for process in self._processes if process.role.startswith("worker")):
            with contextlib.suppress(OSError):
                for start, end, inode in re.findall(r"(?m)^(\w+)-(\w+) .* (\d+) +/memfd:", _read(process.pid, "maps")):
                    sizes[inode] = int(end, 16) - int(start, 16)
        return list(sizes.values())

    def _swapped_bytes(self) -> int:
        found: dict[str, int] = {}
        # Reading smaps walks a worker's page tables, so it is done only if the host uses swap.
        for process in self._processes if psutil.swap_memory().used else ():
            if process.role.startswith("worker"):
                with contextlib.suppress(OSError, psutil.Error):
                    found |= swapped_regions(process.pid, self.name)
        return sum(found.values())

    def _disk_checks(self, keeper: dict[str, Any], times_disk: bool) -> Iterator[Check]:
        folder = seen = keeper["data_dir"]
        if not os.path.samefile(f"/proc/{self._pid}/ns/mnt", "/proc/self/ns/mnt"):
            seen = f"/proc/{self._pid}/root{folder}"
        space = os.statvfs(seen)
        yield checks.check_disk(self.name, keeper, space.f_bavail * space.f_frsize, self._figures.total("used_bytes"))
        yield checks.check_file_system(self.name, folder, _file_system(self._pid, seen))
        if times_disk:
            policy = keeper["aof"]["policy"] if keeper["aof"] else "off"
            yield checks.check_sync(self.name, folder, policy, _sync_times_ms(seen))
