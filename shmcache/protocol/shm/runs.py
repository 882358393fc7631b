"""A test run has an auto-started instance of its own (docs/guides/testing.md).

Every pytest process imports this module, so it imports the rest of the package only when it needs it.
"""

import atexit
import contextlib
import functools
import glob
import os
import re
import signal
import sys
import time
from typing import Final

RUN_VARIABLE: Final = "SHMCACHE_TEST_RUN"
"""It tells child processes the name of the run's instance."""
_begun: dict[str, int] = {}
"""Instance -> pid of the process that has begun its run."""


def _prefix() -> str:
    return f"u{os.geteuid()}-test-run-"


def is_of_run(instance: str) -> bool:
    return instance.startswith(_prefix())


def begin_run() -> str:
    """The instance of the run that this process is part of, or else of a new one."""
    new = _prefix() + os.urandom(5).hex()
    if (instance := os.environ.get(RUN_VARIABLE)) is None:
        instance = os.environ[RUN_VARIABLE] = new
        _begun[instance] = os.getpid()
        atexit.register(end_run, instance)
    return instance


def is_manage_py_test() -> bool:
    return sys.argv[1:2] == ["test"] and "django.core.management" in sys.modules


@functools.cache
def _is_unittest_script(file: str) -> bool:
    """It may create a cache before it imports unittest, so only its name and its text can tell."""
    if not re.fullmatch(r"((run)?test.*|.*_tests?)\.py", os.path.basename(file)) or not os.path.isfile(file):
        return False
    with open(file, "rb") as script:
        return (
            re.search(rb"\b(import|from)\b.*\bunittest\b(?!\.mock| import mock)", script.read()) is not None
        )


def run_instance() -> str | None:
    """None outside a test run. The pytest plugin begins its run; this begins those of other runners."""
    main = sys.modules.get("__main__")
    is_unittest = getattr(getattr(main, "__spec__", None), "name", None) == "unittest.__main__"
    is_script = _is_unittest_script(getattr(main, "__file__", None) or "")
    if is_unittest or is_script or is_manage_py_test() or "PYTEST_VERSION" in os.environ:
        return begin_run()
    return os.environ.get(RUN_VARIABLE)


def end_run(instance: str) -> None:
    """Only the process that has begun a run ends it."""
    if _begun.get(instance) == os.getpid():
        if os.environ.get(RUN_VARIABLE) == instance:
            del os.environ[RUN_VARIABLE]
        discard(instance)


def discard(instance: str) -> None:
    """Stop a temporary instance, and remove what a killed server or a failed start has left of it."""
    if not (objects := glob.glob(f"shmcache.{instance}.*", root_dir="/dev/shm")):
        return
    from ...errors import ShmcacheError
    from ...limits import START_WAIT_S_MAX
    from ..clock import real_seconds
    from .directory import Directory
    from .presence import is_running
    from .regions import unlink_region

    with contextlib.suppress(OSError, ShmcacheError):
        if is_running(instance) and (pid := Directory.open(instance).snapshot().supervisor_pid):
            os.kill(pid, signal.SIGTERM)
    until = real_seconds() + START_WAIT_S_MAX
    while is_running(instance) and real_seconds() < until:
        time.sleep(0.01)
    for name in objects:
        with contextlib.suppress(OSError):
            unlink_region(f"/{name}")
