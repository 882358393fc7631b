"""Warns when a client of an auto-started server ignores its SHMCACHE_* options, or a running `default`."""

import logging
import os
from typing import Final

from ...errors import ShmcacheError
from ...limits import OPTIONS_CHECK_TIMEOUT_S
from ...protocol.shm.directory import DirectorySnapshot
from ...protocol.shm.names import is_automatic
from ...protocol.shm.presence import is_running
from ...protocol.shm.runs import is_of_run
from ...protocol.shm.search import DATA_DIR_VARIABLE, DEFAULT_INSTANCE
from ...protocol.wire.supervisor_requests import ask_supervisor, socket_folder

_CLIENT_VARIABLES: Final = frozenset(
    f"SHMCACHE_{name}"
    for name in ("URL", "CLIENT_KEY", "PICKLE_KEY", "PICKLE_KEY_FILE", "DISABLED", "RELEASE", "TEST_RUN")
)
_checked: dict[str, int] = {}
"""Instance and arguments -> pid of the supervisor that this process has asked."""


def _ignored_by(snapshot: DirectorySnapshot, variables: dict[str, str]) -> list[str] | None:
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


def warn_of_ignored_options(
    snapshot: DirectorySnapshot, given: dict[str, str], *, has_data_dir: bool
) -> None:
    """Once per process and server. The server compares, since only it can parse the options.

    `given`: the variables that the arguments of `Cache` stand for.
    `has_data_dir`: the server was found by its data directory, which it may know under another path.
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
    if has_data_dir:
        variables.pop(DATA_DIR_VARIABLE, None)
    if variables and (ignored := _ignored_by(snapshot, variables)):
        logging.getLogger("shmcache").warning(
            "shmcache: instance %r is already running, so these variables have no effect: %s. "
            "Run `shmcache stop %s`; the next call then starts a server with them",
            instance,
            "; ".join(ignored),
            instance,
        )


def warn_of_unused_default(started: str) -> None:
    if is_automatic(started) and not is_of_run(started) and is_running(DEFAULT_INSTANCE):
        logging.getLogger("shmcache").warning(
            "shmcache: started instance %r for this project. To use the running instance 'default' instead, "
            "set SHMCACHE_URL=shm://default",
            started,
        )
