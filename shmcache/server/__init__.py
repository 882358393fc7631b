"""The server side of one instance: a folder for each process, and `common` for what they share.

`run(config)` is a whole server in the foreground; `stop(instance)` ends one. `spawned` and `layouts` are for rolling restarts.
"""

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from .supervisor.start import run as run
    from .supervisor.stop import stop as stop

__all__ = ["run", "stop"]


def __getattr__(name: str) -> Any:
    # On demand: a worker that is restarted must not wait for the import of what only the supervisor needs.
    if name == "run":
        from .common.spawn import import_without_gc

        return import_without_gc(f"{__name__}.supervisor.start").run
    if name == "stop":
        from .supervisor.stop import stop

        return stop
    raise AttributeError(name)
