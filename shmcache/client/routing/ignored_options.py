"""Warns when this process's SHMCACHE_* options have no effect because the auto-started server runs."""

import logging
import os
from typing import Final

from ...errors import ShmcacheError
from ...limits import OPTIONS_CHECK_TIMEOUT_S
from ...protocol.shm.directory import DirectorySnapshot
from ...protocol.wire.supervisor_requests import ask_supervisor, socket_folder

_CLIENT_VARIABLES: Final = frozenset(
    f"SHMCACHE_{name}"
    for name in ("URL", "CLIENT_KEY", "PICKLE_KEY", "PICKLE_KEY_FILE", "DISABLED", "RELEASE")
)
_checked: dict[str, int] = {}
"""Instance and arguments -> pid of the supervisor that this process has asked."""


def ignored_by(snapshot: DirectorySnapshot, variables: dict[str, str]) -> list[str] | None:
    """The variables that differ from the server's options. None if the server is gone or stopped."""
    try:
        reply = ask_supervisor(
            socket_folder(snapshot),
            snapshot.instance,
            "compare_options",
            OPTIONS_CHECK_TIMEOUT_S,
            variables=variables,
            directory=os.getcwd(),
        )
    except ShmcacheError, OSError:
        return None
    return list(reply["ignored"])


def warn_of_ignored_options(snapshot: DirectorySnapshot, given: dict[str, str]) -> None:
    """Once per process and server. The server compares, since only it can parse the options.

    `given`: the variables that the arguments of `Cache` stand for.
    """
    instance = snapshot.instance
    if _checked.get(asker := f"{instance} {given}") == snapshot.supervisor_pid:
        return
    _checked[asker] = snapshot.supervisor_pid
    variables = {
        name: value
        for name, value in (os.environ | given).items()
        if name.startswith("SHMCACHE_") and name not in _CLIENT_VARIABLES
    }
    if variables and (ignored := ignored_by(snapshot, variables)):
        logging.getLogger("shmcache").warning(
            "shmcache: instance %r is already running, so these variables have no effect: %s. "
            "Run `shmcache stop %s`; the next call then starts a server with them",
            instance,
            "; ".join(ignored),
            instance,
        )
