"""Assertions about time that hold on a slow or busy machine."""

import contextlib
import time
from collections.abc import Callable, Iterator, Sequence

import pytest

from shmcache.cli.bench.common.timing import cpu_time_ns
from tests.support.instance import WaitTimeout

NEVER_S = 600
"""A timeout beyond the test's own time limit: a call that waits for it fails the test."""
CLOCK_SLACK_S = 0.01
"""Covers the resolution of a server's clock."""
_ATTEMPTS_MAX = 5


def assert_duration(call: Callable[[], object], *, at_least_s: float = 0.0, below_s: float) -> None:
    """Load only adds time, so a call that was too slow is measured again. Any other failure is final.

    Each call must start from the same state.
    """
    durations = []
    for _ in range(_ATTEMPTS_MAX):
        began = time.monotonic()
        call()
        durations.append(time.monotonic() - began)
        assert durations[-1] >= at_least_s, f"took {durations[-1]} s, expected at least {at_least_s} s"
        if durations[-1] < below_s:
            return
    raise WaitTimeout(f"took {durations} s, expected less than {below_s} s")


@contextlib.contextmanager
def cpu_time_below(seconds: float, pids: Sequence[int]) -> Iterator[None]:
    """Assert that these processes together use less CPU time during the block."""
    before_ns = sum(map(cpu_time_ns, pids))
    yield
    used_s = (sum(map(cpu_time_ns, pids)) - before_ns) / 1e9
    assert used_s < seconds, f"used {used_s} s of CPU time, expected less than {seconds} s"


class Countdown:
    """What may remain of a TTL that is set after this object is created.

    Read the TTL first: `assert client.ttl("k") == countdown.seconds(100)`.
    """

    def __init__(self) -> None:
        self._began = time.monotonic()

    def elapsed_s(self) -> float:
        """The most that can have passed on a server's clock."""
        return time.monotonic() - self._began + CLOCK_SLACK_S

    def seconds(self, ttl: int) -> object:
        return _between(ttl - round(self.elapsed_s()), ttl)

    def milliseconds(self, ttl: int) -> object:
        return _between(ttl - round(self.elapsed_s() * 1000), ttl)


def _between(least: int, most: int) -> object:
    return pytest.approx((least + most) / 2, abs=(most - least) / 2)
