"""What all suites share: the flags of the tiers, an end for tests that hang, and the programs that tests compare with."""

import contextlib
import faulthandler
import fcntl
import gc
import os
import posix
import random
import signal
from collections.abc import Iterator

import pytest

from shmcache._engine import HAS_ASSERTIONS
from shmcache.protocol.shm.runs import RUN_VARIABLE
from tests.support import preloaded
from tests.support.hypothesis_profile import load_hypothesis_profile
from tests.support.programs import program_or_skip
from tests.support.redis_timeouts import remove_default_timeout
from tests.support.seeds import SEED_VARIABLE, run_seed
from tests.support.tiers import LONG_VARIABLE

pytest_plugins = ["tests.support.costs", "tests.support.leaks", "tests.support.verdicts"]

HUNG_S = 120
"""Seconds after its time limit at which a test's process is ended. pytest-timeout interrupts a test by a signal, once: one that hangs in
native code, or again while it cleans up, would hold up the whole run without a word of where."""

_stderr = pytest.StashKey[int]()
_long_only = pytest.StashKey[dict[str, str]]()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--slow", action="store_true", help="also run the tests marked slow")
    parser.addoption("--release", action="store_true", help="also run the tests marked release")
    parser.addoption("--long", action="store_true", help="run all tests, with many rounds and large sizes")


def _kill_one(pid: int, number: int) -> None:
    """The directory has pid 0 for a process that is restarting. A signal to 0 would end the whole test run."""
    assert pid > 0, "the process to signal is not running"
    posix.kill(pid, number)


def pytest_configure(config: pytest.Config) -> None:
    os.kill = _kill_one
    # While other tests flood the disk, an fsync of etcd takes longer than a primary's lease. No test cuts etcd's power.
    os.environ["ETCD_UNSAFE_NO_FSYNC"] = "true"
    if config.getoption("--long"):
        os.environ[LONG_VARIABLE] = "1"
        os.environ.setdefault(SEED_VARIABLE, str(random.randrange(1 << 30)))
    load_hypothesis_profile(config)
    remove_default_timeout()
    preloaded.use_in_benchmarks()
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        # A shell's `&`. Programs that are to hear Ctrl-C would inherit it.
        signal.signal(signal.SIGINT, signal.default_int_handler)
    if signal.getsignal(signal.SIGHUP) is signal.SIG_IGN:
        # Under nohup. With a handler, this process still survives SIGHUP, and its programs get the default action.
        signal.signal(signal.SIGHUP, lambda *_: None)
    with config.pluginmanager.getplugin("capturemanager").global_and_fixture_disabled():
        config.stash[_stderr] = os.dup(2)


def pytest_sessionstart() -> None:
    """The programs that tests start stand for a user's applications and shells, not for parts of a test run."""
    for name in (RUN_VARIABLE, "PYTEST_VERSION"):
        os.environ.pop(name, None)


def pytest_report_header() -> str:
    return f"{SEED_VARIABLE}={run_seed()}, the {'checked' if HAS_ASSERTIONS else 'optimised'} engine"


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Iterator[None]:
    own = item.get_closest_marker("timeout")
    limit_s = own.args[0] if own else float(item.config.getini("timeout"))
    faulthandler.dump_traceback_later(limit_s + HUNG_S, exit=True, file=item.config.stash[_stderr])
    try:
        return (yield)
    finally:
        faulthandler.cancel_dump_traceback_later()


def _function_of(item: pytest.Item) -> str:
    return item.nodeid.partition("[")[0]


def _lacks_its_server(item: pytest.Item) -> bool:
    """Whether it is the `memory://` case of a test that needs another process, or a way through one."""
    texts = [one for one in getattr(getattr(item, "callspec", None), "params", {}).values() if type(one) is str]
    return "memory://" in texts and (
        item.get_closest_marker("needs_server") is not None or any(text.startswith("tcp") for text in texts)
    )


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Runs before `-m` selects, so that `-m slow` sees the marks that are added here."""
    items[:] = [item for item in items if not _lacks_its_server(item)]
    marks = [(_function_of(item), item.get_closest_marker("long")) for item in items]
    in_ci = {function for function, mark in marks if mark is None}
    config.stash[_long_only] = {function: "".join(mark.args) for function, mark in marks if function not in in_ci}
    if config.getoption("--long"):
        return
    chosen, left_out, seen = [], [], set()
    for item in items:
        function = _function_of(item)
        if item.get_closest_marker("alone") or (item.get_closest_marker("slow_after_first") and function in seen):
            item.add_marker("slow")
        seen.add(function)
        is_named = any(word.startswith(function) for word in config.args)
        is_too_slow = item.get_closest_marker("slow") and not (is_named or config.getoption("--slow"))
        is_long = item.get_closest_marker("long")
        is_for_release = item.get_closest_marker("release") and not config.getoption("--release")
        (left_out if is_too_slow or is_long or is_for_release else chosen).append(item)
    if left_out:
        config.hook.pytest_deselected(items=left_out)
        items[:] = chosen


@contextlib.contextmanager
def _one_process_first() -> Iterator[None]:
    """The other processes of pytest-xdist wait for the first one's bytecode, instead of compiling the same modules."""
    with open(__file__) as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError:
            fcntl.flock(lock, fcntl.LOCK_SH)
        yield


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Iterator[None]:
    """Otherwise each full garbage collection would traverse all modules and thousands of test items."""
    gc.disable()
    try:
        with _one_process_first():
            return (yield)
    finally:
        gc.freeze()
        gc.enable()


@pytest.fixture
def long_only(pytestconfig: pytest.Config) -> dict[str, str]:
    """The collected test functions of which no case runs without `--long`, and their reasons."""
    return pytestconfig.stash[_long_only]


@pytest.fixture(scope="session")
def redis_server_program() -> str:
    return program_or_skip("redis-server")


@pytest.fixture(scope="session")
def memcached_program() -> str:
    return program_or_skip("memcached")
