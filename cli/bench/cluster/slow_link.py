"""A full sync over a slow link, most of which the primary's writes use."""

import random
import time
from collections.abc import Callable
from typing import Any, Final

LINK_BYTES_PER_S: Final = 3_000_000
WRITE_SHARE: Final = 0.6
VALUE_BYTES: Final = 5_000
_LAG_S_MAX: Final = 1.0
_SECONDS_MAX: Final = 120.0


def sync_seconds(primary: Any, replica: Any, begin: Callable[[], Any], keys: int) -> float:
    """Until the replica has all keys, and lags by less than a second. At most two minutes."""
    pick = random.Random(1)
    for key in range(keys):
        primary.set(key, pick.randbytes(VALUE_BYTES))
    began, written = time.monotonic(), 0
    begin()
    while (elapsed := time.monotonic() - began) < _SECONDS_MAX and not _is_current(replica, keys):
        while written < elapsed * LINK_BYTES_PER_S * WRITE_SHARE:
            primary.set(pick.randrange(keys), pick.randbytes(VALUE_BYTES))
            written += VALUE_BYTES
        primary.set("written at", time.monotonic())
        time.sleep(0.01)
    return elapsed


def _is_current(replica: Any, keys: int) -> bool:
    try:
        # Both systems refuse an MGET during a sync, but Redis only once it has received its snapshot.
        written_at, _ = replica.mget("written at", 0)
        return replica.dbsize() > keys and time.monotonic() - float(written_at or 0) < _LAG_S_MAX
    except Exception as error:
        # By name, because redis-py is not a dependency of the package.
        if type(error).__name__ not in ("BusyLoadingError", "Loading"):
            raise
        return False
