"""Durations with units, as the command line and the configuration accept them."""

import re
from decimal import Decimal
from typing import Final

_DURATION: Final = re.compile(r"(\d{1,20}(?:\.\d{0,20})?|\.\d{1,20})\s*(ms|s|m|h|d)", re.ASCII)
_UNIT_MS: Final = {"ms": 1, "s": 1_000, "m": 60_000, "h": 3_600_000, "d": 86_400_000}


def milliseconds_of(text: str) -> Decimal | None:
    """Of "250ms", "1.5s", "5m", "1h" or "2d". None for other texts, also for a bare number."""
    match = _DURATION.fullmatch(text.strip())
    return None if match is None else Decimal(match[1]) * _UNIT_MS[match[2]]
