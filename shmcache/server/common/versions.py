"""What this server says that it is."""

import hashlib
from importlib import metadata

from ...protocol.shm.directory import DirectorySnapshot

try:
    OWN_VERSION = metadata.version("shmcache")
except metadata.PackageNotFoundError:
    OWN_VERSION = "unknown"


def run_id(snapshot: DirectorySnapshot) -> str:
    """INFO's `run_id`. All processes of an instance compute the same, until its supervisor restarts."""
    run = f"{snapshot.instance} {snapshot.supervisor_pid} {snapshot.supervisor_started_ms}"
    return hashlib.sha1(run.encode(), usedforsecurity=False).hexdigest()
