"""Connects the engine's Lua (engine/worker/src/scripting/) to a worker's settings, log and supervisor."""

import contextlib
from functools import partial
from typing import Any, Final

from ..._engine import Owner, Scripts, set_library_files, settle_libraries, state_libraries
from ...limits import SCRIPT_HUB_START_S
from ...protocol.commands import REDIS_VERSION
from ...protocol.shm.directory import Directory
from ...protocol.wire.supervisor_requests import ask_supervisor
from ..common.function_libraries import LibrariesFile
from ..common.settings import WorkerSettings
from ..common.versions import run_id

_LEVELS: Final = ("debug", "debug", "info", "warning")


def open_libraries(owner: Owner, settings: WorkerSettings) -> None:
    """Before the owner applies records. Raises OSError."""
    file = LibrariesFile(settings.folder, settings.instance, settings.gid)
    if settings.create and settings.shard == 0:
        # An earlier release may have removed the data that it belongs to.
        with contextlib.suppress(PermissionError):
            file.spare.unlink(missing_ok=True)
    set_library_files(owner, file.paths, settings.gid)


def log_libraries(owner: Owner, log: Any, *, is_new: bool = False, again: bool = False) -> None:
    """See `settle_libraries`. A full runtime directory must not keep the data from being served.

    `again`: log them even if they have not changed.
    """
    try:
        if again:
            state_libraries(owner)
        else:
            settle_libraries(owner, is_new)
    except OSError as error:
        log.error("the function libraries cannot be stored", reason=str(error))


def enable_scripts(owner: Owner, directory: Directory, settings: WorkerSettings, log: Any) -> Scripts:
    """From here on the owner executes batches with the flag SCRIPTS."""
    return Scripts(
        owner,
        folder=str(settings.folder),
        instance=settings.instance,
        time_limit_ms=settings.script_time_ms,
        redis_version=REDIS_VERSION,
        run_id=run_id(directory.snapshot()),
        log=lambda level, event, text: getattr(log, _LEVELS[level])(event, text=text),
        start_hub=partial(
            ask_supervisor, settings.folder, settings.instance, "start", SCRIPT_HUB_START_S, role="hub"
        ),
    )
