"""INFO text: `# Section` lines and `field:value` lines, parsed into a dict. No I/O."""

from typing import Any


def _text(data: bytes | str) -> str:
    return data.decode("utf-8", "replace") if isinstance(data, bytes) else data


def _number(value: str) -> int | float | None:
    try:
        return float(value) if "." in value or "e" in value else int(value)
    except ValueError:
        return None


def parse_info(text: bytes | str) -> dict[str, Any]:
    """As redis-py: numbers as int or float, `a=1,b=2` as a dict, the rest as str."""
    found: dict[str, Any] = {}
    for line in _text(text).splitlines():
        field, colon, value = line.partition(":")
        if colon and not line.startswith("#"):
            found[field] = _parse_value(value)
    return found


def _parse_value(value: str) -> Any:
    if "=" in value:
        pairs = [part.partition("=") for part in value.split(",")]
        return {name: _parse_value(inner) for name, _, inner in pairs}
    number = _number(value)
    return value if number is None else number
