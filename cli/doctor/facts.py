"""What the host says: reads files and limits, decides nothing."""

import contextlib
import ctypes
import os
import platform
import resource
import struct
import time
from dataclasses import replace
from pathlib import Path
from typing import Any

import psutil

from shmcache._engine import EngineError, can_collapse
from shmcache.errors import InstanceNotFound, ShmcacheError
from shmcache.protocol.releases import TOO_OLD, full_restart
from shmcache.protocol.shm.directory import Directory
from shmcache.protocol.shm.regions import opened, owner_of, shm_fault
from shmcache.server.common.gather import read_regions
from shmcache.server.supervisor import regions
from shmcache.server.supervisor.cgroups import allowance

from ..status import examine
from . import checks
from .checks import Check
from .instance_facts import ASK_S, Running


def read_text(path: str) -> str | None:
    """Text of a file, None if it is not there."""
    try:
        return Path(path).read_text()
    except OSError:
        return None


def mount_option(point: str, option: str) -> str | None:
    """Value of `option=` of the file system that was mounted last at `point`."""
    try:
        options = {mount.mountpoint: mount.opts for mount in psutil.disk_partitions(all=True)}.get(point, "")
    except OSError:
        return None
    return dict(part.partition("=")[::2] for part in options.split(",")).get(option)


LOGIND_FOLDERS = ("etc/systemd", "run/systemd", "usr/local/lib/systemd", "usr/lib/systemd")
"""Where logind.conf and logind.conf.d may be, the strongest first (logind.conf(5))."""


def remove_ipc_setting(root: Path = Path("/")) -> str | None:
    """RemoveIPC as logind has it ("yes" is its default); None without logind."""
    if not (root / "run/systemd/system").exists():
        return None
    folders = [root / folder for folder in LOGIND_FOLDERS]
    main = [path for folder in folders if (path := folder / "logind.conf").exists()][:1]
    # A file hides those of its name in weaker folders; the last name has the last word, wherever it is.
    drop_ins = {path.name: path for folder in reversed(folders) for path in folder.glob("logind.conf.d/*.conf")}
    setting = "yes"
    for path in [*main, *(drop_ins[name] for name in sorted(drop_ins))]:
        for line in (read_text(str(path)) or "").splitlines():
            key, _, value = line.partition("=")
            if key.strip() == "RemoveIPC" and value.strip():
                setting = value.strip()
    return setting


def clock_error_us() -> int | None:
    """`maxerror` of `struct timex`, which follows modes, offset and freq. With modes 0 the call only reads."""
    timex = ctypes.create_string_buffer(512)
    return None if ctypes.CDLL(None).adjtimex(timex) < 0 else int(struct.unpack_from("@illl", timex)[3])


def _remove_ipc_check(uid: int) -> Check:
    user = _user_name(uid)
    return checks.check_remove_ipc(remove_ipc_setting(), uid, os.path.exists(f"/var/lib/systemd/linger/{user}"), user)


def _host_checks(running: list[Running], owners: set[int]) -> list[Check]:
    """Checks that concern the host. `owners`: the users who have regions."""
    if fault := shm_fault(to_create=True):
        finding, _, advice = fault.partition(": ")
        return [Check("space in /dev/shm", "fail", finding, advice, "mount -t tmpfs -o mode=1777 tmpfs /dev/shm")]
    space = os.statvfs("/dev/shm")
    allowed = allowance()
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    memlock, _ = resource.getrlimit(resource.RLIMIT_MEMLOCK)
    source = read_text(f"{checks.CLOCK_SOURCES}/current_clocksource")
    now, monotonic = time.time(), time.monotonic()
    time.sleep(0.1)
    later, step = time.time(), time.monotonic() - monotonic
    total, free = space.f_blocks * space.f_frsize, space.f_bavail * space.f_frsize
    full = sum(each.demand.shm_bytes for each in running)
    unlimited = 1 << 30
    shmem_enabled = read_text("/sys/kernel/mm/transparent_hugepage/shmem_enabled")
    mount_huge = mount_option("/dev/shm", "huge")
    readers = [(each.client_processes, each.demand.memory_bytes) for each in running]
    return [
        checks.check_space(total, free),
        checks.check_room(total, free, full, sum(each.allocated_bytes for each in running)),
        checks.check_allowance(allowed.cores, len(os.sched_getaffinity(0)), allowed.memory_bytes, total),
        *dict.fromkeys(map(_remove_ipc_check, sorted(owners or {os.getuid()}))),
        checks.check_huge_pages(shmem_enabled, mount_huge, any(size > checks.HUGE_PAGES_FROM_BYTES for _, size in readers), can_collapse()),
        checks.check_page_tables(readers, resource.getpagesize(), checks.check_huge_pages(shmem_enabled, mount_huge, True, can_collapse())),
        checks.check_defrag(read_text("/sys/kernel/mm/transparent_hugepage/defrag")),
        checks.check_open_files(soft, unlimited if hard == resource.RLIM_INFINITY else hard),
        checks.check_memlock(-1 if memlock == resource.RLIM_INFINITY else memlock),
        checks.check_clock(source.strip() if source else None, now, later, step),
        checks.check_synchronised(clock_error_us(), any(each.replicates for each in running)),
        checks.check_kernel(platform.release()),
    ]


def _user_name(uid: int) -> str:
    import pwd

    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return str(uid)


def all_checks(only: str | None = None, times_disk: bool = False) -> list[Check]:
    """Those of the host, and of each instance that has objects in /dev/shm, or `only` one. Raises InstanceNotFound."""
    objects = regions.list_objects(only)
    if only and not objects:
        # Its error names the instances that there are.
        Directory.open(only)
    found: dict[str, list[Check]] = {name: [] for name in sorted({item.instance for item in objects})}
    running = []
    for name, own in found.items():
        mine = [item for item in objects if item.instance == name]
        try:
            # One may end while others are looked at.
            with contextlib.suppress(InstanceNotFound, FileNotFoundError, psutil.NoSuchProcess):
                status, figures = examine(name, time.time(), ASK_S)
                own += _checks_of(name, status, mine)
                if status["state"] != "serving":
                    continue
                if figures is None:
                    own.append(Check(f"release of {name}", "fail", f"it {TOO_OLD}", full_restart(name), checks.command_for(name, "stop")))
                    continue
                if len(figures.headers) < len(status["shards"]):
                    # This raises the reason why a header is missing.
                    figures = replace(figures, headers=read_regions(name, len(status["shards"])).headers)
                running.append(Running(status, figures, mine))
        except (ShmcacheError, EngineError, OSError, psutil.Error) as error:
            own.append(Check(f"state of {name}", "fail", str(error), "stop the instance and start it again", checks.command_for(name, "stop")))
    for each in running:
        found[each.name] += each.checks(running, times_disk)
    owners = {uid for item in objects if (uid := owner_of(item.name)) is not None}
    results = _host_checks(running, owners) + [check for own in found.values() for check in own]
    if times_disk and not any(check.name.startswith(("sync time", "disk access")) for check in results):
        results.append(Check("sync time", "ok", "not measured: no running instance has a visible data directory"))
    return results


def _checks_of(name: str, status: dict[str, Any], objects: list[Any]) -> list[Check]:
    """Those of one instance. Raises InstanceNotFound."""
    found = [checks.check_stale(name, regions.supervisor_alive(name), sum(item.allocated_bytes for item in objects))]
    if status["running"] and "aof" in status:
        found.append(checks.check_aof(name, **status["aof"]))
    data = [item.name for item in objects if item.name.endswith(".data")]
    found.append(checks.check_workers(name, len(data), len(os.sched_getaffinity(0))))
    for region in data:
        found.append(checks.check_layout(region, *_layout_versions(region)))
    return found


def _layout_versions(region: str) -> tuple[int | None, int]:
    """A data region's layout, and the one that this engine expects of it."""
    from shmcache import _engine

    own = _engine.LAYOUT_VERSION
    with opened(region) as fd:
        try:
            info = _engine.region_info(fd)
        except _engine.LayoutMismatch:
            # The header begins with the magic (8 bytes) and the version (4 bytes).
            header = os.pread(fd, 12, 0)
            return int.from_bytes(header[8:12], "little") if header[:8].strip(b"\0") else None, own
        except _engine.EngineError:
            return None, own
    version = _engine.TREE_LAYOUT_VERSION if info["has_trees"] else own
    return version, version
