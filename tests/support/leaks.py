"""A pytest plugin: a test module that leaves a thread or a child process behind fails."""

import contextlib
import gc
import sys
import threading
import time

import psutil
import pytest

END_S_MAX = 20
"""How long what a module has told to end may take for that."""
_SHARED_PROGRAMS = ("fork_server.py", "multiprocessing.resource_tracker", "multiprocessing.forkserver")
"""They start on demand, and serve all later modules."""

_known = set()
"""What was there before the module, or belongs to a fixture of the session."""


def _is_shared(thread):
    """A Cache's daemon threads end at their own timeouts, asgiref keeps one, and dummies are not Python's."""
    asgiref = sys.modules.get("asgiref.sync")
    kept = asgiref.SyncToAsync.single_thread_executor._threads if asgiref else ()
    return thread.name.startswith("shmcache ") or thread in kept or isinstance(thread, threading._DummyThread)


def _running():
    """Threads and child processes, with their descriptions."""
    found = {thread: f"thread {thread.name}" for thread in threading.enumerate() if not _is_shared(thread)}
    for child in psutil.Process().children():
        with contextlib.suppress(psutil.Error):
            command = " ".join(child.cmdline())
            if command and not any(name in command for name in _SHARED_PROGRAMS):
                found[child] = f"process {child.pid}: {command[:200]}"
    return found


def _end_renewals():
    """A lock that a test has left held would be renewed for ever, through the patches of later tests."""
    background = sys.modules.get("shmcache.cache.background")
    for reference in list(background._all_renewals) if background else ():
        if renewals := reference():
            for renewal in list(renewals._due):
                renewals.remove(renewal)


@pytest.hookimpl(wrapper=True)
def pytest_fixture_setup(fixturedef):
    if fixturedef.scope != "session":
        return (yield)
    before = _running()
    try:
        return (yield)
    finally:
        _known.update(_running().keys() - before)


@pytest.fixture(scope="module", autouse=True)
def _nothing_leaks(request):
    _known.update(_running())
    yield
    _end_renewals()
    until = time.monotonic() + END_S_MAX
    while left := [text for thing, text in _running().items() if thing not in _known]:
        if time.monotonic() >= until:
            pytest.fail(f"{request.node.name} leaves behind: {left}")
        gc.collect()
        time.sleep(0.5)
