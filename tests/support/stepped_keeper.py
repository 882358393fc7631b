"""Runs the real keeper in the test's thread, with a simulated disk, clock and threads."""

import contextlib
from collections.abc import Callable, Iterator
from concurrent.futures import Executor, Future
from typing import Any

from shmcache.persistence.walking import Steps
from shmcache.server.common.settings import KeeperSettings
from shmcache.server.keeper.executor import KeeperExecutor
from shmcache.server.keeper.host import Host
from tests.support.torn_disk import Killed, TornDisk

_STARTS_MAX = 10
_STOP_TICK_S = 0.02


class _SteppedFuture(Future):
    join: Callable[[], None]

    def result(self, timeout: float | None = None) -> Any:
        self.join()
        return super().result(0)


class SteppedThreads(Executor):
    """Background work advances only in `step`, or while the keeper waits for it."""

    def __init__(self) -> None:
        self._running: list[Steps] = []

    def start(self, steps: Steps) -> Callable[[], Any]:
        self._running.append(steps)
        return lambda: list(steps)

    def submit(self, work: Callable[[], Any]) -> Future:
        def steps() -> Steps:
            try:
                future.set_result(work())
            except OSError as error:
                future.set_exception(error)
            yield from ()

        future = _SteppedFuture()
        future.join = self.start(steps())
        return future

    def step(self) -> None:
        self._running = [steps for steps in self._running if next(steps, None) is not None]


class SteppedKeeper:
    """Like the supervisor, it replaces a keeper that is killed or fails to start."""

    def __init__(self, settings: KeeperSettings, disk: TornDisk, log: Any) -> None:
        self._settings, self._disk, self._log = settings, disk, log
        self.now = 1.0
        self.real: KeeperExecutor | None = None

    def _wait(self, _ms: float) -> None:
        self.now += _STOP_TICK_S
        self.step_threads()

    def restart(self) -> None:
        for _ in range(_STARTS_MAX):
            self.kill()
            self._threads = SteppedThreads()
            host = Host(self._disk, lambda: self.now, self._threads.start, self._threads)
            self.real = KeeperExecutor(self._settings, self._log, host)
            with contextlib.suppress(Killed, OSError):
                self.real.start()
                return
        raise AssertionError("the keeper does not start")

    @contextlib.contextmanager
    def _supervised(self) -> Iterator[None]:
        try:
            yield
        except Killed:
            self.restart()

    def step_threads(self) -> None:
        self._threads.step()
        if self._disk.is_killed:
            raise Killed

    def turn(self, seconds: float = 0.0, thread_steps: int = 1) -> None:
        """Let time pass, and run the keeper's loop once."""
        self.now += seconds
        with self._supervised():
            self.real.turn()
            for _ in range(thread_steps):
                self.step_threads()

    def save(self, reply: Callable[[Any], None]) -> None:
        with self._supervised():
            self.real.call("save", {}, reply)

    def stop(self) -> int | None:
        """Returns the exit code, or None if the keeper was killed."""
        try:
            return self.real.stop(self._wait)
        except Killed:
            return None
        finally:
            self.kill()

    def kill(self) -> None:
        """Release the keeper's resources without any change to the disk."""
        keeper, self.real = self.real, None
        if keeper is None:
            return
        self._disk.is_killed = True
        with contextlib.suppress(Killed):
            keeper.storage.snapshots.close()
        keeper.close()
        for tailer in keeper.storage.tailers._tailers if hasattr(keeper.storage, "tailers") else ():
            tailer.close()
        self._disk.end_process()
