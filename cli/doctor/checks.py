"""The checks: pure functions of facts. `facts.py` reads the host."""

import math
import os
import shlex
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal

from shmcache.protocol.shm.names import instance_of

Level = Literal["ok", "warn", "fail"]
MIB = 1 << 20
CONTAINER_DEFAULT_BYTES = 64 * MIB
MIN_FREE_BYTES = 128 * MIB
MIN_OPEN_FILES = 4096
DESCRIPTORS_ADVISED = 65_536
MIN_MEMLOCK_BYTES = 64 * MIB
MIN_KERNEL = (5, 4)
FIRST_SYSTEM_UID = 1000
CLOCK_EARLIEST_S = 1_700_000_000
"""November 2023: a clock before this was never set."""
CLOCK_ERROR_US_MAX = 16_000_000
"""The kernel's `maxerror` without synchronisation. timedatectl goes by it, too: some daemons leave STA_UNSYNC set."""
HUGE_PAGES_FROM_BYTES = 4096 * MIB
PAGE_TABLES_BYTES_MAX = 1024 * MIB
PAGE_TABLE_ENTRY_BYTES = 8
CLOCK_SOURCES = "/sys/devices/system/clocksource/clocksource0"
SYNCHRONISE = "timedatectl set-ntp true"


@dataclass(frozen=True, slots=True)
class Check:
    """One finding. Unless it is ok, it has `advice`, and a command or an option to paste."""

    name: str
    level: Level
    finding: str
    advice: str = ""
    command: str = ""
    """For a shell: the remedy, or the next step towards it."""
    serve_option: str = ""
    """For the next `shmcache serve`."""
    container_option: str = ""
    """For the next `podman run` or `docker run`."""


def quoted(word: str) -> str:
    """For a shell, in printable characters alone."""
    if word.isprintable():
        return shlex.quote(word)
    return "$'" + "".join(chr(b) if 32 <= b < 127 and b not in b"'\\" else f"\\{b:03o}" for b in os.fsencode(word)) + "'"


def command_for(instance: str, command: str, *words: str) -> str:
    return shlex.join(["shmcache", *command.split(), f"--name={instance}", *words])


def _enlarge(name: str, level: Level, finding: str, advice: str, size_bytes: float) -> Check:
    size = math.ceil(size_bytes / MIB)
    return Check(name, level, finding, advice, f"mount -o remount,size={size}m /dev/shm", container_option=f"--shm-size={size}m")


def check_room(total_bytes: int, free_bytes: int, full_bytes: int, allocated_bytes: int) -> Check:
    """Whether the running instances, which have `allocated_bytes` of /dev/shm, can grow to `full_bytes`."""
    name, available = "room for all instances", free_bytes + allocated_bytes
    finding = f"they can grow to {full_bytes // MIB} MB, /dev/shm has {available // MIB} MB for them"
    if full_bytes <= available:
        return Check(name, "ok", finding)
    size = total_bytes - available + full_bytes * 9 / 8
    return _enlarge(name, "fail" if full_bytes > total_bytes else "warn", finding, "lower --memory, or enlarge /dev/shm", size)


def check_defrag(defrag: str | None) -> Check:
    """`defrag` is the text of the kernel's file, with the choice in brackets."""
    name, choice = "defrag of huge pages", (defrag or "").partition("[")[2].partition("]")[0]
    if choice != "always":
        return Check(name, "ok", choice or "none")
    command = "echo defer > /sys/kernel/mm/transparent_hugepage/defrag"
    return Check(name, "warn", choice, "workers stall while the kernel compacts memory: defer the compaction", command)


def check_synchronised(error_us: int | None, replicates: bool) -> Check:
    """`error_us`: `maxerror` of adjtimex(2); None if the call is not allowed."""
    name = "clock synchronisation"
    if error_us is None:
        return Check(name, "ok", "unknown: adjtimex is not allowed here")
    if error_us < CLOCK_ERROR_US_MAX:
        return Check(name, "ok", f"within {error_us / 1000:.0f} ms")
    advice = "replication needs synchronised clocks for TTLs and timestamps: run chrony or systemd-timesyncd on the host"
    return Check(name, "fail" if replicates else "warn", "not synchronised", advice, SYNCHRONISE)


def check_space(total_bytes: int, free_bytes: int) -> Check:
    """Room in /dev/shm for regions."""
    finding = f"{free_bytes // MIB} MB free of {total_bytes // MIB} MB"
    if total_bytes <= CONTAINER_DEFAULT_BYTES:
        advice = "64 MB is the container default: start the container with --shm-size (Kubernetes: an emptyDir of medium Memory)"
        return Check("space in /dev/shm", "fail", finding, advice, container_option="--shm-size=4g")
    if free_bytes < MIN_FREE_BYTES:
        advice = "remove stopped instances (shmcache doctor --clean), or enlarge /dev/shm"
        return _enlarge("space in /dev/shm", "warn", finding, advice, total_bytes * 9 / 8 + MIN_FREE_BYTES)
    return Check("space in /dev/shm", "ok", finding)


def check_allowance(cores: float | None, cpus: int, memory_bytes: int | None, total_bytes: int) -> Check:
    """What the control groups of this process allow, and /dev/shm with `total_bytes` does not know."""
    name = "limits of the container"
    if cores is None and memory_bytes is None:
        return Check(name, "ok", "none")
    finding = f"{cores or cpus:g} of {cpus} CPUs, " + ("no memory limit" if memory_bytes is None else f"{memory_bytes // MIB} MB of memory")
    if memory_bytes is not None and memory_bytes < total_bytes:
        return Check(
            name, "warn", finding,
            "/dev/shm counts against this limit: the kernel kills processes if --memory, write logs and processes exceed it",
            container_option=f"--memory={math.ceil(total_bytes * 9 / 8 / MIB)}m",
        )  # fmt: skip
    return Check(name, "ok", finding)


def check_remove_ipc(setting: str | None, uid: int, lingering: bool, user: str = "") -> Check:
    """systemd's RemoveIPC deletes the regions of an ordinary user at logout. `setting` None: no systemd-logind here."""
    name = "systemd RemoveIPC"
    if setting is None:
        return Check(name, "ok", "no systemd-logind on this host")
    if setting.lower() in ("no", "n", "false", "f", "0", "off"):
        return Check(name, "ok", "RemoveIPC=no")
    if uid < FIRST_SYSTEM_UID:
        return Check(name, "ok", f"RemoveIPC=yes does not apply to system users (uid {uid})")
    if lingering:
        return Check(name, "ok", f"lingering is enabled for uid {uid}")
    return Check(
        name, "fail", f"RemoveIPC=yes: the regions of uid {uid} are deleted when its last session ends",
        "set RemoveIPC=no in /etc/systemd/logind.conf, or run `loginctl enable-linger`, or run the server as a system user",
        shlex.join(["loginctl", "enable-linger", user or str(uid)]),
    )  # fmt: skip


def check_page_tables(readers: Sequence[tuple[int, int]], page_bytes: int, huge_pages: Check) -> Check:
    """`readers`: each instance's client processes and memory limit. `huge_pages`: that check, as if they were needed.

    Each process has its own page table entry for each page that it has read.
    """
    name, clients = "page tables", sum(count for count, _ in readers)
    if huge_pages.level == "ok":
        return Check(name, "ok", "large shards can get huge pages, which need few")
    cost = sum(count * memory_bytes for count, memory_bytes in readers) // page_bytes * PAGE_TABLE_ENTRY_BYTES
    finding = f"up to {math.ceil(cost / MIB)} MB for {clients} client process(es), if each reads all of a full instance"
    if cost <= PAGE_TABLES_BYTES_MAX:
        return Check(name, "ok", finding)
    advice = "enable huge pages for /dev/shm, then load the data again, or use fewer client processes"
    return Check(name, "warn", finding, advice, huge_pages.command)


def check_huge_pages(shmem_enabled: str | None, mount_huge: str | None, is_needed: bool = True, can_collapse: bool = False) -> Check:
    """`shmem_enabled` is the kernel file's text (the choice in brackets); `mount_huge` the huge= option of /dev/shm."""
    name = "huge pages for shared memory"
    if shmem_enabled is None:
        finding = "the kernel has no transparent huge pages"
        if not is_needed:
            return Check(name, "ok", finding)
        advice = "huge pages speed up lookups in large instances: boot a kernel that supports them"
        return Check(name, "warn", finding, advice, "grep -l TRANSPARENT_HUGEPAGE=y /boot/config-*")
    choice = shmem_enabled.partition("[")[2].partition("]")[0] or "never"
    mount = mount_huge or "never"
    finding = f"kernel: {choice}, /dev/shm: huge={mount}"
    if not is_needed:
        return Check(name, "ok", f"{finding}; no instance is over 4 GB")
    if choice == "deny":
        command = "echo never > /sys/kernel/mm/transparent_hugepage/shmem_enabled"
        return Check(name, "warn", finding, "`deny` overrides the mount option of /dev/shm: set `never` instead", command)
    # The kernel's other choices do not apply to mounts (Documentation/admin-guide/mm/transhuge.rst).
    if choice == "force" or mount in ("always", "within_size", "advise"):
        return Check(name, "ok", finding)
    if can_collapse:
        return Check(name, "ok", f"{finding}; the workers make them with MADV_COLLAPSE")
    finding += "; no MADV_COLLAPSE (Linux 6.1, pages of 4 KB)"
    advice = "huge pages speed up lookups in large instances; in a container, mount a host tmpfs directory as /dev/shm"
    return Check(name, "warn", finding, advice, "mount -o remount,huge=within_size /dev/shm")


def check_open_files(soft: int, hard: int) -> Check:
    """RLIMIT_NOFILE: sockets of clients, three descriptors per shard."""
    finding = f"{soft} (hard limit {hard})"
    if hard < MIN_OPEN_FILES:
        advice = f"raise the limit in the systemd unit (LimitNOFILE={DESCRIPTORS_ADVISED}), or in the shell that starts the server"
        command = f"sudo prlimit --pid $$ --nofile={DESCRIPTORS_ADVISED}"
        return Check("open files", "fail", finding, advice, command, container_option=f"--ulimit nofile={DESCRIPTORS_ADVISED}")
    if soft < MIN_OPEN_FILES:
        return Check("open files", "ok", f"{finding}: the server raises its soft limit")
    return Check("open files", "ok", finding)


def check_memlock(soft_bytes: int) -> Check:
    """RLIMIT_MEMLOCK: nothing is locked today, so that a small limit only informs. -1 is unlimited."""
    unlimited = soft_bytes < 0
    finding = "unlimited" if unlimited else f"{soft_bytes // 1024} KB"
    if unlimited or soft_bytes >= MIN_MEMLOCK_BYTES:
        return Check("locked memory", "ok", finding)
    return Check("locked memory", "ok", f"{finding}; regions are not locked in memory and can be swapped out")


def check_clock(source: str | None, now_s: float, later_s: float, monotonic_step_s: float) -> Check:
    """Expiry and stamps are wall-clock times: it must be set, and go at the rate of the monotonic clock."""
    finding = f"source {source or 'unknown'}"
    if now_s < CLOCK_EARLIEST_S:
        return Check("clock", "fail", f"{finding}; the clock is not set (Unix time {now_s:.0f})", "set the time (chrony, ntpd)", SYNCHRONISE)
    drift = abs((later_s - now_s) - monotonic_step_s)
    if drift > 0.05:
        return Check("clock", "warn", f"{finding}; the clock jumped by {drift * 1000:.0f} ms", "configure NTP to slew the clock instead of stepping it", SYNCHRONISE)
    if source in ("hpet", "acpi_pm", "jiffies"):
        advice = "boot with clocksource=tsc or clocksource=kvm-clock, if the kernel offers one"
        return Check("clock", "warn", f"{finding}: each clock read is a system call", advice, f"cat {CLOCK_SOURCES}/available_clocksource")
    return Check("clock", "ok", finding)


def check_kernel(release: str) -> Check:
    numbers = tuple(int(part) for part in release.split("-")[0].split(".")[:2] if part.isdigit())
    if numbers < MIN_KERNEL:
        return Check("kernel", "warn", release, "kernels before 5.4 are not tested: boot a newer one", "ls /boot/vmlinu*")
    return Check("kernel", "ok", release)


def check_layout(region: str, found: int | None, own: int) -> Check:
    """`found` None: the object is not a region at all."""
    name = f"layout of {region}"
    if found is None:
        advice = "a crash during its creation can cause this: remove the instance's regions"
        return Check(name, "warn", "not a shmcache region", advice, command_for(instance_of(region) or region, "doctor", "--clean"))
    if found != own:
        advice = "restart the instance with --cold; only the data in its --data-dir is kept"
        return Check(name, "fail", f"format version {found}, this release uses {own}", advice, serve_option="--cold")
    return Check(name, "ok", f"format version {own}")


def check_stale(instance: str, alive: bool, allocated_bytes: int) -> Check:
    """Regions whose server is gone: kept for a warm restart, or left by a crash."""
    name = f"instance {instance}"
    if alive:
        return Check(name, "ok", f"running; {allocated_bytes // MIB} MB")
    return Check(
        name, "warn", f"not running; its regions use {allocated_bytes // MIB} MB",
        f"start it with the same options to keep the data (`shmcache history {instance}` shows why it stopped), or remove the regions",
        command_for(instance, "doctor", "--clean"),
    )  # fmt: skip


def check_aof(instance: str, state: str, trouble: str) -> Check:
    """The append-only file of an instance that runs."""
    name = f"append-only file of {instance}"
    if trouble:
        advice = "free space in --data-dir; the write is retried every second. After an I/O error, save a snapshot"
        return Check(name, "fail", trouble, advice, command_for(instance, "snapshot save"))
    return Check(name, "ok", state)


def check_workers(instance: str, workers: int, cpus: int) -> Check:
    name = f"workers of {instance}"
    if workers > cpus:
        return Check(name, "warn", f"{workers} workers, {cpus} CPUs", "the workers compete for CPUs: start fewer", serve_option=f"--workers {cpus}")
    return Check(name, "ok", f"{workers} workers, {cpus} CPUs")
