"""The clock for waits and renewals that have to go on while an application's test freezes the time."""

import time


def real_seconds() -> float:
    """Monotonic. freezegun replaces `time.monotonic`, but not this call."""
    return time.clock_gettime(time.CLOCK_MONOTONIC)
