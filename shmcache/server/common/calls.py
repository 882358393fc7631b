"""How often commands were carried out by Python code, how many failed, and how long they took. The engine counts its own in the same form. No I/O."""

from collections.abc import Iterable
from typing import Any, Final, Self

_STEPS: Final = 27
STEP_NS: Final = 1024


class Calls:
    """Of one command."""

    __slots__ = ("calls", "failed", "rejected", "steps", "total_ns")

    def __init__(self, calls: int = 0, failed: int = 0, total_ns: int = 0, steps: Iterable[int] = (0,) * _STEPS, rejected: int = 0) -> None:
        """`rejected`: refused before they were carried out, and not among the others."""
        self.calls, self.failed, self.total_ns, self.steps, self.rejected = calls, failed, total_ns, list(steps), rejected

    @property
    def told(self) -> tuple[Any, ...]:
        """As it goes to another process; the engine tells the same of its own, but rejects nothing."""
        return self.calls, self.failed, self.total_ns, self.steps, self.rejected

    def note(self, ns: int, *, failed: bool, calls: int = 1) -> None:
        """`ns`: that each of them took."""
        self.calls += calls
        self.failed += failed * calls
        self.total_ns += ns * calls
        self.steps[min((max(0, ns - 1) // STEP_NS).bit_length(), _STEPS - 1)] += calls

    def add(self, other: Self) -> None:
        self.calls += other.calls
        self.failed += other.failed
        self.total_ns += other.total_ns
        self.rejected += other.rejected
        self.steps = [own + more for own, more in zip(self.steps, other.steps, strict=True)]

    def less(self, base: Self) -> "Calls":
        """What has come since `base`."""
        steps = [now - before for now, before in zip(self.steps, base.steps, strict=True)]
        return Calls(self.calls - base.calls, self.failed - base.failed, self.total_ns - base.total_ns, steps, self.rejected - base.rejected)

    def info(self) -> str:
        """As INFO commandstats has it."""
        us = self.total_ns / 1000
        each = us / max(1, self.calls)
        return f"calls={self.calls},usec={us:.0f},usec_per_call={each:.2f},rejected_calls={self.rejected},failed_calls={self.failed}"

    def histogram(self) -> dict[int, int]:
        """Microseconds -> how many took up to that long, where that is more than one step before."""
        found, total = {}, 0
        for step, count in enumerate(self.steps):
            total += count
            if count:
                found[(STEP_NS << step) // 1000] = total
        return found

    def percentile(self, percent: float) -> float:
        """Microseconds up to which so many took: the end of their step, as HDR histograms give it."""
        wanted, total = max(1.0, self.calls * percent / 100), 0
        for step, count in enumerate(self.steps):
            total += count
            if total >= wanted:
                return (STEP_NS << step) / 1000
        return 0.0


class CallsByName(dict[str, Calls]):
    """What one process has carried out."""

    def note(self, name: str, ns: int, *, failed: bool, calls: int = 1) -> None:
        self._of(name).note(ns, failed=failed, calls=calls)

    def reject(self, name: str) -> None:
        self._of(name).rejected += 1

    def _of(self, name: str) -> Calls:
        calls = self.get(name)
        if calls is None:
            calls = self[name] = Calls()
        return calls

    def told(self) -> dict[str, tuple[Any, ...]]:
        return {name: calls.told for name, calls in self.items()}
