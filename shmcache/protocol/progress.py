"""The progress of a long operation, and the estimate of its time left. No I/O."""

import math
import threading
import time
from collections import deque
from collections.abc import Callable
from dataclasses import asdict, dataclass
from datetime import timedelta
from typing import Any

from ..limits import PROGRESS_IDLE_S, PROGRESS_SAMPLE_S, PROGRESS_WINDOW_S


@dataclass(frozen=True, slots=True)
class Progress:
    """The state of one operation at one moment."""

    operation: str
    fraction: float | None = None
    """From 0 to 1; None if the total is not known."""
    seconds_left: int | None = None
    """None if there is no basis for an estimate."""
    idle_s: int = 0
    """Since the operation last advanced."""

    def text(self) -> str:
        """Such as `42 %, 0:03:10 left`."""
        # Rounded down: only the end shows 100 %.
        parts = [] if self.fraction is None else [f"{round(self.fraction * 1000) // 10} %"]
        if self.idle_s >= PROGRESS_IDLE_S:
            parts.append(f"no progress for {timedelta(seconds=self.idle_s)}")
        elif self.seconds_left is not None:
            parts.append(f"{timedelta(seconds=self.seconds_left)} left")
        return ", ".join(parts) or "running"

    def __str__(self) -> str:
        return f"{self.operation}: {self.text()}"

    def to_json(self) -> dict[str, Any]:
        return asdict(self)

    @classmethod
    def from_json(cls, found: dict[str, Any]) -> "Progress":
        """Ignores other fields."""
        return cls(found["operation"], found["fraction"], found["seconds_left"], found["idle_s"])


class Estimator:
    """Estimates the time left from the speed in the last `PROGRESS_WINDOW_S`. Thread-safe."""

    def __init__(self, operation: str, clock: Callable[[], float] = time.monotonic) -> None:
        self.operation, self._clock = operation, clock
        self.done: float = 0
        self._total: float | None = None
        self._work: object = None
        self._advanced_at = clock()
        self._samples: deque[tuple[float, float]] = deque()
        """Times at which `done` changed, with its value."""
        self._lock = threading.Lock()

    def note(self, done: float, total: float | None, work: object = None) -> bool:
        """Returns whether the operation has advanced. A smaller `done` means that it has restarted.

        `work`: any value that changes while the operation is busy, if `done` moves only in coarse steps.
        """
        with self._lock:
            now, samples = self._clock(), self._samples
            has_advanced = not samples or (done, work) != (self.done, self._work)
            if done < self.done or not self.done:
                # The time before the first step says nothing about the speed.
                samples.clear()
            if not samples or (done != self.done and now - samples[-1][0] >= PROGRESS_SAMPLE_S):
                samples.append((now, done))
                while len(samples) > 2 and now - samples[1][0] >= PROGRESS_WINDOW_S:
                    samples.popleft()
            if has_advanced:
                self._advanced_at = now
            self.done, self._total, self._work = done, total, work
            return has_advanced

    def speed(self) -> float | None:
        """In units of `done` per second. None in the first second, and while the operation is stalled."""
        with self._lock:
            return self._speed(self._clock())

    def _speed(self, now: float) -> float | None:
        if not self._samples or now - self._advanced_at >= PROGRESS_IDLE_S:
            return None
        then, before = self._samples[0]
        has_basis = now - then >= PROGRESS_SAMPLE_S and self.done > before
        return (self.done - before) / (now - then) if has_basis else None

    def progress(self) -> Progress:
        with self._lock:
            now = self._clock()
            idle_s, speed = int(now - self._advanced_at), self._speed(now)
            if not self._total:
                return Progress(self.operation, idle_s=idle_s)
            # What follows the counted work, such as an fsync, takes an unknown time.
            left = self._total - self.done
            seconds_left = math.ceil(left / speed) if speed and left > 0 else None
            permille = min(1000, int(1000 * self.done / self._total))
            return Progress(self.operation, permille / 1000, seconds_left, idle_s)
