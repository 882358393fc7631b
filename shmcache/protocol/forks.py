"""Handlers for the child of a fork. They also run under uWSGI, which by default forks without Python's."""

import os
import sys
import weakref
from collections.abc import Callable
from typing import Any

_handlers: list[Callable[[], object]] = []
_pid = os.getpid()
"""The process in which the handlers have last run."""
_left_alone: list[Any] = []
"""What a forked child inherited: collecting it would close the parent's sockets' descriptors."""


def after_fork(handler: Callable[[], object]) -> None:
    _handlers.append(handler)


def leave_alone(inherited: Any) -> None:
    """Keep sockets of the parent process from being collected in this one."""
    _left_alone.append(inherited)


def is_before_fork() -> bool:
    """Whether uWSGI is going to fork this process. A child hangs if a thread was waiting for the GIL."""
    uwsgi = sys.modules.get("uwsgi")
    return hasattr(uwsgi, "worker_id") and _is_master(uwsgi)


def _is_master(uwsgi: Any) -> bool:
    return uwsgi.worker_id() == uwsgi.mule_id() == 0 and uwsgi.masterpid() in (0, os.getpid())


def _run_handlers() -> None:
    global _pid
    if _pid != os.getpid():
        _pid = os.getpid()
        for handler in _handlers:
            handler()


def _chain_hook(uwsgi: Any) -> None:
    theirs = getattr(uwsgi, "post_fork_hook", None)

    def hook() -> None:
        _run_handlers()
        if theirs is not None:
            theirs()

    uwsgi.post_fork_hook = hook
    # uWSGI has only one hook. An import of uwsgidecorators replaces it, which frees this function.
    weakref.finalize(hook, _chain_hook, uwsgi).atexit = False


os.register_at_fork(after_in_child=_run_handlers)
if "uwsgi" in sys.modules:
    _chain_hook(sys.modules["uwsgi"])
