"""The hardware and the software versions that a benchmark result depends on."""

import os
import platform
import re
import shutil
import subprocess
from importlib import metadata
from pathlib import Path
from typing import Final

_PROGRAMS: Final = ("redis-server", "valkey-server", "memcached")
_PACKAGES: Final = (
    "redis",
    "hiredis",
    "lmdb",
    "diskcache",
    "dogpile.cache",
    "Django",
    "django-redis",
    "django-vcache",
    "warp_cache",
    "pyzmq",
)
_VERSION_S_MAX: Final = 10.0


def hardware() -> str:
    """One line: processor, usable cores, memory, kernel and page size."""
    info = Path("/proc/cpuinfo").read_text()
    model = re.search(r"^model name\s*:\s*(.+)$", info, re.MULTILINE)
    processor = " ".join(model[1].split()) if model else platform.machine()
    virtual = " (virtual machine)" if re.search(r"\bhypervisor\b", info) else ""
    cores, page = len(os.sched_getaffinity(0)), os.sysconf("SC_PAGE_SIZE")
    kernel = ".".join(platform.release().split(".")[:2])
    return (
        f"{processor}{virtual}, {cores} core{'s' * (cores > 1)}, "
        f"{page * os.sysconf('SC_PHYS_PAGES') / (1 << 30):.0f} GB RAM, Linux {kernel}, {page >> 10} KB pages"
    )


def versions() -> dict[str, str]:
    """The versions of shmcache, Python and the peers that are installed."""
    found = {"shmcache": metadata.version("shmcache"), "Python": platform.python_version()}
    for name in _PROGRAMS:
        if path := shutil.which(name):
            text = subprocess.check_output([path, "--version"], text=True, timeout=_VERSION_S_MAX)
            number = re.search(r"\d+(\.\d+)+", text)
            found[name] = number[0] if number else "unknown"
    for name in _PACKAGES:
        try:
            found["redis-py" if name == "redis" else name] = metadata.version(name)
        except metadata.PackageNotFoundError:
            continue
    return found
