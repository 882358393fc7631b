"""Connects the engine's Lua (engine/worker/src/scripting/) to a worker's settings, log and supervisor."""

from functools import partial
from typing import Any, Final

from ..._engine import Owner, Scripts
from ...limits import SCRIPT_HUB_START_S
from ...protocol.commands import REDIS_VERSION
from ...protocol.shm.directory import Directory
from ...protocol.wire.supervisor_requests import ask_supervisor
from ..common.settings import WorkerSettings
from ..common.versions import run_id

_LEVELS: Final = ("debug", "debug", "info", "warning")


def enable_scripts(owner: Owner, directory: Directory, settings: WorkerSettings, log: Any) -> Scripts:
    """From here on the owner executes batches with the flag SCRIPTS."""
    return Scripts(
        owner,
        folder=str(settings.folder),
        instance=settings.instance,
        gid=settings.gid,
        time_limit_ms=settings.script_time_ms,
        redis_version=REDIS_VERSION,
        run_id=run_id(directory.snapshot()),
        log=lambda level, event, text: getattr(log, _LEVELS[level])(event, text=text),
        start_hub=partial(
            ask_supervisor, settings.folder, settings.instance, "start", SCRIPT_HUB_START_S, role="hub"
        ),
    )
