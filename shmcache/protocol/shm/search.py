"""The instance that clients and shell commands use when they are given no address (docs/guides/auto-start.md)."""

import hashlib
import os
import re
from typing import Final

from .names import directory_name
from .presence import count_clients, is_running
from .regions import owner_of

DEFAULT_INSTANCE: Final = "default"
DATA_DIR_VARIABLE: Final = "SHMCACHE_DATA_DIR"
_SYSTEM_UID_MAX: Final = 999


def own_instance() -> str:
    return f"u{os.geteuid()}"


def limits_instance() -> str:
    """The auto-started instance for rate limits (docs/guides/rate-limits.md)."""
    return f"{own_instance()}-limits"


def instance_for(data_dir: str) -> str:
    """The auto-started instance for a data directory that the own instance does not have."""
    path = os.path.realpath(data_dir)
    label = re.sub(r"[^A-Za-z0-9_]", "", os.path.basename(path))[:16]
    return f"{own_instance()}-{label}-{hashlib.sha256(os.fsencode(path)).hexdigest()[:10]}"


def is_trusted(instance: str, uid: int | None) -> bool:
    """Whether an instance of this owner is used without being named. Anybody can make objects in /dev/shm."""
    return uid == os.geteuid() or (instance == DEFAULT_INSTANCE and uid is not None and uid <= _SYSTEM_UID_MAX)


def _has_trusted_owner(instance: str) -> bool:
    return is_trusted(instance, owner_of(directory_name(instance)))


def find_running() -> str:
    """For callers that start nothing: `default`, unless only the own instance runs.

    The instance for the data directory in the environment comes first.
    """
    data_dir = os.environ.get(DATA_DIR_VARIABLE)
    if data_dir and _has_trusted_owner(named := instance_for(data_dir)) and is_running(named):
        return named
    own = own_instance()
    return own if _has_trusted_owner(own) and is_running(own) and not is_running(DEFAULT_INSTANCE) else DEFAULT_INSTANCE


def find_or_own() -> str:
    """For callers that may start a server: the own instance, unless only `default` runs."""
    own = own_instance()
    # Clients of a killed server read on, and must see what newcomers write.
    if _has_trusted_owner(own) and (is_running(own) or count_clients(own, 1)):
        return own
    return DEFAULT_INSTANCE if _has_trusted_owner(DEFAULT_INSTANCE) and is_running(DEFAULT_INSTANCE) else own
