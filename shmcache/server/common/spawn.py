"""Starting a process of the instance: forked from the supervisor, or in an interpreter of its own.

A forked child has everything imported already: it serves after some 10 ms instead of 300, and shares that memory. It must not touch what it
inherits, so it closes the supervisor's descriptors and never returns from here: the objects that own them stay referenced by this very stack.
"""

import gc
import importlib
import json
import os
import signal
import sys
import traceback
from types import ModuleType
from typing import Final

from ...protocol.connections.descriptors import close_inherited
from .role import SIGNALS, fill_role
from .settings import Settings

_OWN_INTERPRETER: Final = ("-P", "-m")
"""-P: a file of ours shall not be shadowed by one in the working directory."""


def import_without_gc(name: str) -> ModuleType:
    """Imports create many objects and almost no garbage, so collections during them only delay a start."""
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        return importlib.import_module(name)
    finally:
        if was_enabled:
            gc.enable()


def may_fork() -> bool:
    """Whether this process has one thread. What another one holds at a fork, a lock say, the child would never see released."""
    return len(os.listdir("/proc/self/task")) == 1


def kept(settings: Settings) -> list[int]:
    """Descriptors that a process gets: the one by which it reports, and sockets that the supervisor listens at for it."""
    return sorted([settings.report_fd, *settings.kept_fds])


def fork(module: str, title: str, settings: Settings) -> int:
    """Fork a process that fills the role; returns its pid. Only `kept` descriptors are left open in it, and stderr."""
    # Until the child has its own handlers a signal must wait: the supervisor's would swallow it.
    before = signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS)
    try:
        pid = os.fork()
        if pid == 0:
            _be_child(module, title, settings)
        return pid
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


def spawn(module: str, title: str, settings: Settings) -> int:
    """The same in a new interpreter, with the package as it is installed now."""
    return spawn_module(["shmcache.server.spawned", module, title, json.dumps(settings.to_json())], kept(settings))


def spawn_module(words: list[str], fds: list[int]) -> int:
    """Run a module with its arguments in a new interpreter, which inherits these descriptors; returns its pid."""
    for fd in fds:
        os.set_inheritable(fd, True)
    arguments = [sys.executable, *_OWN_INTERPRETER, *words]
    actions = [(os.POSIX_SPAWN_OPEN, 0, os.devnull, os.O_RDONLY, 0), (os.POSIX_SPAWN_DUP2, 2, 1)]
    return os.posix_spawn(sys.executable, arguments, os.environ, file_actions=actions, setsigmask=SIGNALS)


def _be_child(module: str, title: str, settings: Settings) -> None:
    """Never returns."""
    code = 1
    try:
        # Nothing inherited is collected any more: a finalizer would close a number that belongs to another file by now.
        gc.freeze()
        signal.set_wakeup_fd(-1)
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
        os.dup2(2, 1)
        close_inherited(kept(settings))
        code = fill_role(module, title, settings.to_json())
    except BaseException:
        traceback.print_exc()
    finally:
        # Also if nobody reads stderr any more.
        try:
            sys.stderr.flush()
        finally:
            os._exit(code)
