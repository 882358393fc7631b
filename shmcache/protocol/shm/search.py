"""The instance that clients and shell commands use when they are given no address (docs/guides/auto-start.md)."""

import contextlib
import functools
import hashlib
import os
import re
from pathlib import Path
from typing import Final

from ...errors import ShmcacheError
from .directory import Directory, Trait, listed_instances, traits_of
from .names import directory_name, persistence_name
from .presence import count_clients, is_running
from .regions import is_locked, owner_of
from .runs import is_of_run, run_instance

DEFAULT_INSTANCE: Final = "default"
DATA_DIR_VARIABLE: Final = "SHMCACHE_DATA_DIR"


def limits_instance() -> str:
    """The auto-started instance for rate limits (docs/guides/rate-limits.md)."""
    return f"u{os.geteuid()}-limits"


@functools.cache
def _name(uid: int, path: str, kind: bytes = b"") -> str:
    label = re.sub(r"[^A-Za-z0-9_]", "", os.path.basename(path.removesuffix("/current")))[:16]
    return f"u{uid}-{label}-{hashlib.sha256(kind + os.fsencode(path)).hexdigest()[:10]}"


def instance_for(data_dir: str) -> str:
    """The auto-started instance of a data directory."""
    return _name(os.geteuid(), os.path.realpath(data_dir))


def project_instance(root: str) -> str:
    """The auto-started instance of a project. A test run is a project of its own."""
    return run_instance() or _name(os.geteuid(), root, b"project ")


def holder_of(data_dir: str) -> str | None:
    """The instance whose supervisor has locked the directory, and named itself (persistence/locking.py)."""
    with contextlib.suppress(OSError, ShmcacheError), open(os.path.join(data_dir, "lock"), "rb") as file:
        # A copy of the directory has the same text, but no lock.
        is_held, found = is_locked(file.fileno()), re.match(rb"instance ([\w-]+) \(pid ", file.read())
        if found and (is_held or _is_restarting(found[1].decode()) or _has_data_of(found[1].decode(), data_dir)):
            return found[1].decode()
    return None


def _is_restarting(instance: str) -> bool:
    """The clients of a stopped `shmcache serve` read on, and would miss the deletions at another instance."""
    if not count_clients(instance, 1) or Trait.BACKGROUND in traits_of(instance):
        return False
    return not is_running(instance) or Directory.open(instance).snapshot().state != "serving"


def _has_data_of(instance: str, data_dir: str) -> bool:
    """A stopped `shmcache serve` keeps its data in shared memory, and they may be newer than the directory's."""
    if Trait.BACKGROUND in traits_of(instance) or owner_of(persistence_name(instance)) is None:
        return False
    # Imported here, so that other clients do not pay for it.
    from .persistence import PersistenceRegion
    from .tokens import token_of, tokens_of

    with contextlib.closing(PersistenceRegion.open(instance)) as region:
        return token_of(Path(data_dir)) in tokens_of(region)


def instance_here(root: str) -> str:
    """For a shell command in this project: the instance that `Cache()` would use."""
    data_dir = os.environ.get(DATA_DIR_VARIABLE)
    return holder_of(data_dir) or instance_for(data_dir) if data_dir else project_instance(root)


def find_running(root: str) -> str:
    """For a shell command in this project: its instance, `default`, or the only one that this user runs."""
    if is_running(own := instance_here(root)) or run_instance():
        return own
    listed = listed_instances()
    others = [name for name in listed if name != limits_instance() and not is_of_run(name)]
    running = [name for name in others if owner_of(directory_name(name)) == os.geteuid() and is_running(name)]
    return running[0] if len(running) == 1 and DEFAULT_INSTANCE not in listed else DEFAULT_INSTANCE
