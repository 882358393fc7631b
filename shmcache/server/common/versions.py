"""What this server says that it is."""

import hashlib
from importlib import metadata
from typing import Final

from ...protocol.shm.directory import DirectorySnapshot

REDIS_VERSION: Final = "7.4.0"
"""The commands mean what they mean in 7.0.15, with which the tests compare them, and those that came up to 7.4 (deadlines of fields) are there: clients decide by
this what they may send, redis-py for one whether it caches."""

try:
    OWN_VERSION = metadata.version("shmcache")
except metadata.PackageNotFoundError:
    OWN_VERSION = "unknown"


def run_id(snapshot: DirectorySnapshot) -> str:
    """INFO's `run_id`. All processes of an instance compute the same, until its supervisor restarts."""
    run = f"{snapshot.instance} {snapshot.supervisor_pid} {snapshot.supervisor_started_ms}"
    return hashlib.sha1(run.encode(), usedforsecurity=False).hexdigest()
