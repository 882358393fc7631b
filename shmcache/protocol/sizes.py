"""Sizes with units, as the command line and the configuration accept them."""

import re
from typing import Final

_SIZE: Final = re.compile(r"(\d{1,20}(?:\.\d{1,20})?)\s*([kmgt]?)i?b?", re.IGNORECASE | re.ASCII)
_POWERS: Final = {"": 0, "k": 1, "m": 2, "g": 3, "t": 4}


def bytes_of(text: str) -> int | None:
    """Of "4GB", "512 MiB" or "65536", in powers of 1024 as in Redis. None for other texts."""
    match = _SIZE.fullmatch(text.strip())
    return None if match is None else int(float(match[1]) * 1024 ** _POWERS[match[2].lower()])
