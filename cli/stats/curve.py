"""`shmcache stats memory --curve`: the hit ratio that less or more memory would give."""

import json
import sys
from collections.abc import Iterator
from typing import Any

import typer

from shmcache.limits import CURVE_S_MAX
from shmcache.option_values import format_size, parse_duration

from ..common.outcome import fail

_DOUBT_SHOWN = 0.005


def show_curve(instance: str, duration: str, timeout: float, as_json: bool) -> None:
    """Measure and print. Ends with status 1 if there is no curve."""
    from shmcache.observation.curve import measure_curve

    seconds = _seconds(duration)
    if sys.stderr.isatty():
        print(f"sampling for {seconds:g} s; Ctrl-C ends it early", file=sys.stderr)
    found = measure_curve(instance, seconds, timeout)
    if as_json:
        print(json.dumps(found))
    elif found["points"]:
        print("\n".join(lines(found)))
    if found["reason"]:
        fail(f"no curve: {found['reason']}")


def _seconds(duration: str) -> float:
    try:
        ms = parse_duration(duration)
    except (ValueError, OverflowError):
        ms = None
    if not isinstance(ms, int) or not 1000 <= ms <= CURVE_S_MAX * 1000:
        raise typer.BadParameter(f"expected a duration from 1s to {CURVE_S_MAX // 3600}h, such as 10m", param_hint="--curve")
    return ms / 1000


def lines(found: dict[str, Any]) -> Iterator[str]:
    yield f"{found['reads']:,} reads in {found['seconds']:.0f} s; LRU model of {found['sampled_keys']:,} sampled keys"
    yield "MEMORY        SIZE     HITS"
    has_doubt = False
    for point in found["points"]:
        note = "  measured" if point["percent"] == 100 else ""
        if point["high"] - point["low"] > _DOUBT_SHOWN:
            note, has_doubt = f"  between {point['low'] * 100:.1f} and {point['high'] * 100:.1f} %", True
        yield f"{point['percent']:4} %  {format_size(point['memory_bytes']):>10}  {point['hit_ratio'] * 100:5.1f} %{note}"
    if (lead := found["lead_over_lru"]) > _DOUBT_SHOWN:
        yield (
            f"{found['policy']} hits {lead * 100:.1f} points more than LRU would. The other rows are LRU's curve through "
            "the measured point, and their ranges allow for that lead to change."
        )
    elif has_doubt:
        yield "A range means that too few keys were used to fill that size. Sample for longer to include keys that are reused less often."
