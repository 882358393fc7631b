"""Calls that are timed in turns with those of peers."""

import statistics
from collections.abc import Mapping
from typing import Any

from .results import Row
from .samples import AFTER_IDLE, IDLE_S, Call, samples_ns
from .timing import clock_overhead_ns, percentiles

ROUNDS = 5
STEADY = 1.2
"""A peer's slowest round may take so many times what its quickest one does."""

Calls = dict[str, Call]
"""By who answers; ours first."""


def in_turns(work: str, target: str, calls: Calls, seconds: float, idle_s: float = 0.0) -> list[Row]:
    """A row for each peer. Who comes first changes, so that whatever drifts on the machine meets all."""
    import numpy as np

    samples: dict[str, list[Any]] = {name: [] for name in calls}
    for turn in range(ROUNDS):
        for name in list(calls)[:: 1 if turn % 2 else -1]:
            samples[name].append(np.asarray(samples_ns(calls[name], seconds, idle_s), np.int64))
    overhead = clock_overhead_ns()
    medians = {name: [float(np.median(block)) - overhead for block in blocks] for name, blocks in samples.items()}
    ours, *peers = calls
    own = percentiles(np.concatenate(samples[ours]), overhead)
    times: dict[str, Any] = {"p50_us": own.p50_us, "p99_us": own.p99_us, "p999_us": own.p999_us}
    return [
        Row(work, own.p50_us, "us", target, peer, statistics.median(medians[peer]) / 1000, ratio(medians[peer], medians[ours]), **times,
            note=void({peer: medians[peer]}))
        for peer in peers
    ] or [Row(work, own.p50_us, "us", target, **times)]  # fmt: skip


def busy_and_idle(work: str, target: str, calls: Calls, seconds: float, busy_target: str = "") -> list[Row]:
    """`busy_target` replaces `target` for the calls in a loop."""
    busy = in_turns(work, busy_target or target, calls, seconds)
    return busy + in_turns(work + AFTER_IDLE, target, calls, seconds, IDLE_S)


def ratio(better: list[float], worse: list[float]) -> float:
    return round(statistics.median(one / other for one, other in zip(better, worse, strict=True)), 3)


def void(rounds: Mapping[str, list[float]]) -> str:
    """What to say of a run in which the peers' own rounds differ too much."""
    unsteady = [name for name, values in rounds.items() if max(values) > STEADY * min(values)]
    return f"noisy: rounds of {', '.join(unsteady)} differ by over 20 %" if unsteady else ""
