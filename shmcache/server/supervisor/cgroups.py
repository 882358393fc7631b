"""What the control groups of this process allow it: containers and systemd units have less than their host.

A limit of any group above holds, too. Version 1 has a hierarchy for each controller, version 2 one for all; both may be there.
"""

import contextlib
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path, PurePosixPath
from typing import Final

_UNLIMITED_BYTES: Final = 1 << 60
"""Version 1 says "none" by a number near 2**63."""


@dataclass(frozen=True, slots=True)
class Allowance:
    """None: no limit."""

    cores: float | None
    """Processor time, in seconds a second."""
    memory_bytes: int | None
    memory_setting: str = field(default="MemoryMax", compare=False)
    """The systemd setting for that limit. Above MemoryHigh the kernel throttles the group until it stalls."""


def allowance(proc: Path = Path("/proc/self")) -> Allowance:
    """Of this process. What cannot be read limits nothing."""
    limits = [
        (int(limit), setting)
        for setting, read in (("MemoryMax", _memory), ("MemoryMax", _inherited_memory), ("MemoryHigh", _memory_high))
        if (limit := _least(proc, "memory", read)) is not None
    ]
    return Allowance(_least(proc, "cpu", _cores), *min(limits, key=lambda pair: pair[0], default=(None, "MemoryMax")))


def throttled_periods(proc: Path) -> int:
    """How often a quota has held the process' groups back: `nr_throttled` of `cpu.stat`, in both versions."""
    total = 0
    with contextlib.suppress(OSError, ValueError):
        for folder in _folders(proc, "cpu"):
            with contextlib.suppress(OSError):
                total += sum(map(int, re.findall(r"\bnr_throttled (\d+)", (folder / "cpu.stat").read_text())))
    return total


def _least(proc: Path, controller: str, read: Callable[[Path], float | None]) -> float | None:
    found = []
    with contextlib.suppress(OSError, ValueError):
        for folder in _folders(proc, controller):
            # The topmost group has no such files.
            with contextlib.suppress(OSError, ValueError):
                found.append(read(folder))
    return min((limit for limit in found if limit is not None), default=None)


def _cores(folder: Path) -> float | None:
    if (folder / "cpu.max").exists():
        quota, period = (folder / "cpu.max").read_text().split()
    else:
        quota, period = ((folder / f"cpu.cfs_{name}_us").read_text().strip() for name in ("quota", "period"))
    return int(quota) / int(period) if quota != "max" and int(quota) > 0 else None


def _memory(folder: Path) -> int | None:
    name = "memory.max" if (folder / "memory.max").exists() else "memory.limit_in_bytes"
    return _bytes((folder / name).read_text())


def _memory_high(folder: Path) -> int | None:
    return _bytes((folder / "memory.high").read_text())


def _inherited_memory(folder: Path) -> int | None:
    """Version 1 also tells the limit of parents that a container cannot see, such as the task's group in ECS."""
    found = re.search(r"^hierarchical_memory_limit (\d+)$", (folder / "memory.stat").read_text(), re.MULTILINE)
    return _bytes(found[1]) if found else None


def _bytes(text: str) -> int | None:
    text = text.strip()
    return int(text) if text != "max" and int(text) < _UNLIMITED_BYTES else None


def _folders(proc: Path, controller: str) -> Iterator[Path]:
    """Those of the process' own groups and of all above them, as far as they can be seen from here."""
    groups = {}
    for line in (proc / "cgroup").read_text().splitlines():
        _, controllers, path = line.split(":", 2)
        for name in controllers.split(","):
            groups[name] = path
    for line in (proc / "mountinfo").read_text().splitlines():
        fields, _, rest = line.partition(" - ")
        kind, _, options = rest.split(" ", 2)
        own = groups.get("") if kind == "cgroup2" else groups.get(controller) if kind == "cgroup" and controller in options.split(",") else None
        if own is None:
            continue
        root, point = (re.sub(r"\\([0-7]{3})", lambda code: chr(int(code[1], 8)), text) for text in fields.split()[3:5])
        # A container without a namespace of groups sees the host's path, and its own group as the root of the mount.
        below = PurePosixPath(own).relative_to(root) if PurePosixPath(own).is_relative_to(root) else PurePosixPath()
        folder = Path(point, *(part for part in below.parts if part not in ("/", "..")))
        while True:
            yield folder
            if folder == Path(point):
                break
            folder = folder.parent
