"""What more memory would give, measured again and again while the page is open."""

import time
from collections.abc import Iterator
from threading import Event

from ....limits import PAGE_CURVE_S_MAX, PAGE_CURVE_S_MIN, SAMPLES_POLL_S
from ....observation.curve import Curve
from ....observation.view import Row


def curves(instance: str, stop: Event) -> Iterator[Row]:
    """`Curve.result` of ever longer spans, each with all earlier ones as its warm-up. Raises ShmcacheError."""
    curve, began, is_warm = Curve(instance), time.monotonic(), False
    due = began + PAGE_CURVE_S_MIN
    while not stop.wait(SAMPLES_POLL_S):
        silent, now = curve.poll(), time.monotonic()
        if now >= due:
            if is_warm:
                yield {"points": [], "reason": f"shard {silent[0]} provides no samples"} if silent else curve.result()
            curve.restart_counts()
            is_warm, due = True, now + min(now - began, PAGE_CURVE_S_MAX)
