"""The pytest plugin (docs/guides/testing.md). It gives each run an auto-started instance of its own."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from functools import partial
from typing import TYPE_CHECKING

import pytest

from .protocol.shm.runs import begin_run, end_run

if TYPE_CHECKING:
    from multiprocessing.forkserver import ForkServer

    from .cache.sync import Cache
    from .testing import Clock

_ISOLATE = "shmcache_isolate"
_SERVER = pytest.StashKey[str]()
"""The URL of the session's server, once a test has asked for it."""


def pytest_addoption(parser: pytest.Parser) -> None:
    text = "give each test an empty memory:// cache in place of every shmcache instance"
    parser.addini(_ISOLATE, text, type="bool", default=False)


@pytest.hookimpl(wrapper=True)
def pytest_load_initial_conftests(early_config: pytest.Config) -> Iterator[None]:
    """A wrapper runs before the plugins that import the application, such as pytest-django."""
    _isolate(early_config)
    yield


def pytest_configure(config: pytest.Config) -> None:
    """If a conftest has loaded this plugin, the hook above has not run."""
    _isolate(config)


def _isolate(config: pytest.Config) -> None:
    config.add_cleanup(partial(end_run, begin_run()))
    if config.getini(_ISOLATE):
        from . import errors, testing

        try:
            testing.isolate()
        except errors.ConfigError as error:
            raise pytest.UsageError(f"{_ISOLATE}: {error}") from error
        if not config.pluginmanager.has_plugin(_ISOLATE):
            config.pluginmanager.register(_EmptyForEachTest(), _ISOLATE)


class _EmptyForEachTest:
    @pytest.fixture(autouse=True)
    def _shmcache_reset(self, pytestconfig: pytest.Config) -> None:
        """Before the test's other function fixtures, and after those of a wider scope."""
        from .errors import ShmcacheError
        from .testing import reset

        reset()
        if _SERVER in pytestconfig.stash:
            # A cache that the application has created during a test with `shmcache_server` stays there.
            # A test may have stopped the server.
            with contextlib.suppress(ShmcacheError):
                _empty(pytestconfig.stash[_SERVER])


def _empty(url: str) -> None:
    from .client.blocking import connect

    with connect(url) as client:
        client.flushall()
        client.function_flush()
        client.script_flush()


@pytest.fixture
def shmcache_cache(pytestconfig: pytest.Config) -> Iterator[Cache]:
    """An empty `memory://` cache. With `shmcache_isolate` it has the data of the application's `Cache()`."""
    from .cache.sync import Cache

    with Cache("memory://default" if pytestconfig.getini(_ISOLATE) else "memory://") as cache:
        assert cache._state.memory is not None
        cache._state.memory.use_own_clock()
        yield cache


@pytest.fixture
def shmcache_clock(pytestconfig: pytest.Config, shmcache_cache: Cache) -> Clock:
    """The clock of `shmcache_cache`; with `shmcache_isolate`, of all the application's caches."""
    from .testing import Clock

    return Clock() if pytestconfig.getini(_ISOLATE) else Clock(shmcache_cache)


@pytest.fixture(scope="session")
def _shmcache_session_server(pytestconfig: pytest.Config) -> Iterator[str]:
    from .testing import temporary_server

    with temporary_server() as url:
        pytestconfig.stash[_SERVER] = url
        yield url
        del pytestconfig.stash[_SERVER]


@pytest.fixture(scope="session")
def _shmcache_fork_server() -> ForkServer:
    """A fork server keeps the environment in which it started, so tests with SHMCACHE_URL need their own."""
    from multiprocessing import forkserver

    server = forkserver.ForkServer()
    server.set_forkserver_preload(vars(forkserver)["_forkserver"]._preload_modules)
    return server


@pytest.fixture
def shmcache_server(
    _shmcache_session_server: str, _shmcache_fork_server: ForkServer, monkeypatch: pytest.MonkeyPatch
) -> str:
    """The URL of a real server without keys. SHMCACHE_URL names it during the test."""
    _empty(_shmcache_session_server)
    monkeypatch.setenv("SHMCACHE_URL", _shmcache_session_server)
    for name in ("connect_to_new_process", "ensure_running", "set_forkserver_preload"):
        monkeypatch.setattr(f"multiprocessing.forkserver.{name}", getattr(_shmcache_fork_server, name))
    return _shmcache_session_server
