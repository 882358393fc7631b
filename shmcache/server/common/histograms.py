"""A worker's execution times by command family, in cumulative buckets as Prometheus wants them."""

from collections.abc import Mapping
from itertools import accumulate
from typing import Any, Final

from ...protocol.commands import TABLE
from .calls import STEP_NS, Calls

_STEPS: Final = (*range(10), *range(10, 23, 2))
"""Each bucket is a series. The bounds double from 1 us to 1 ms, then quadruple up to 4.3 s."""


def latency_histograms(calls_by_command: Mapping[str, tuple[Any, ...]]) -> dict[str, dict[str, Any]]:
    """Family -> `count`, `sum_ns` and `buckets`: pairs of an upper bound in ns and the calls within it.

    A family that has not been used is left out.
    """
    families: dict[str, Calls] = {}
    for name, numbers in calls_by_command.items():
        families.setdefault(TABLE[name].family, Calls()).add(Calls(*numbers))
    found = {}
    for family, calls in families.items():
        within = list(accumulate(calls.steps))
        buckets = [[STEP_NS << step, within[step]] for step in _STEPS]
        found[family] = {"count": calls.calls, "sum_ns": calls.total_ns, "buckets": buckets}
    return found
