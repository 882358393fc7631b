"""How options are written: sizes, durations, moments, lists, addresses."""

import datetime
import re
from typing import Final

from .protocol.durations import milliseconds_of
from .protocol.sizes import bytes_of


def parse_size(value: object) -> object:
    """Bytes of "4GB", "512 MiB", "65536" (powers of 1024, as in Redis). What is not text is left to the type
    check.
    """
    if not isinstance(value, str):
        return value
    if (size_bytes := bytes_of(value)) is None:
        raise ValueError("expected a size such as 512MB or 4GB")
    return size_bytes


def format_size(size_bytes: float) -> str:
    """ "4.0 GB" for people; the unit is a power of 1024."""
    for unit in ("bytes", "KB", "MB", "GB"):
        if abs(size_bytes) < 1024:
            return f"{size_bytes:.0f} {unit}" if unit == "bytes" else f"{size_bytes:.1f} {unit}"
        size_bytes /= 1024
    return f"{size_bytes:.1f} TB"


def parse_list(value: object) -> object:
    return (
        tuple(part.strip() for part in value.split(",") if part.strip()) if isinstance(value, str) else value
    )


_NO_DURATION: Final = "expected a duration such as 500ms, 300s, 5m or 1h"


def parse_duration(value: object) -> object:
    """Milliseconds of "300s", "5m", "1h", "250" (ms). What is not text is left to the type check."""
    if not isinstance(value, str):
        return value
    if (ms := milliseconds_of(value)) is not None:
        return int(ms)
    try:
        return int(float(value) if "." in value else value)
    except (ValueError, OverflowError):
        raise ValueError(_NO_DURATION) from None


def parse_seconds(value: object) -> object:
    """As `parse_duration`, for an option that counts whole seconds."""
    if not isinstance(value, str):
        return value
    if (ms := milliseconds_of(value)) is None and (ms := milliseconds_of(f"{value}s")) is None:
        return parse_duration(value)
    if ms % 1000:
        raise ValueError("expected whole seconds")
    return int(ms) // 1000


def parse_time(value: object) -> object:
    """Unix milliseconds of "2026-11-24T18:00:00Z" (without a zone: UTC) or of a number of seconds. What is not text is left to the type check."""
    if not isinstance(value, str):
        return value
    if not value.strip():
        return 0
    try:
        return int(float(value) * 1000)
    except (ValueError, OverflowError):
        pass
    try:
        found = datetime.datetime.fromisoformat(value.strip())
    except ValueError:
        raise ValueError("expected a time such as 2026-11-24T18:00:00Z, or unix seconds") from None
    return round((found if found.tzinfo else found.replace(tzinfo=datetime.UTC)).timestamp() * 1e6) // 1000


NOTIFY_LETTERS: Final = "KEg$lshzxetdmnAI"


def is_tcp(endpoint: str) -> bool:
    """Whether it is tcp://HOST:PORT."""
    match = re.fullmatch(r"tcp://(?:\[[0-9a-fA-F:]+\]|[^:/\s]+):(\d{1,5})", endpoint)
    return match is not None and int(match[1]) <= 65535 and len(endpoint) <= 120
