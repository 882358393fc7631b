"""The switch that disables caching in this process: SHMCACHE_DISABLED, and `shmcache.testing.disabled`."""

import os
from typing import Final

from ..errors import ConfigError

VARIABLE: Final = "SHMCACHE_DISABLED"
_ON, _OFF = ("1", "true", "yes", "on"), ("", "0", "false", "no", "off")

blocks: list[object] = []
"""An item for each `disabled` block that is running, in any thread."""


def is_set_in_environment() -> bool:
    """Raises ConfigError."""
    value = os.environ.get(VARIABLE, "").strip().lower()
    if value not in _ON + _OFF:
        raise ConfigError(f"{VARIABLE} must be 1 or 0, not {value!r:.40}")
    return value in _ON
