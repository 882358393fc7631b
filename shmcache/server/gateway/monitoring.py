"""MONITOR: commands as they are carried out, told to the connections that asked for it."""

import time
from typing import Any, Final


def show(gateway: Any, database: int, source: str, args: list[Any], giver: Any = None) -> None:
    """Tell of a command. `source`: an address, or `lua`; `giver`: the connection that gave it, which is not told."""
    told = [monitor for monitor in gateway.monitors if monitor is not giver]
    if not told:
        return
    words = " ".join(f'"{_escaped(part)}"' for part in args)
    line = f"+{time.time():.6f} [{database} {source}] {words}\r\n".encode("latin-1", "replace")
    for monitor in told:
        monitor.push_data(line)


_ESCAPES: Final = {byte: f"\\x{byte:02x}" for byte in range(256) if not 32 <= byte < 127} | {
    ord(char): "\\" + name for char, name in zip('"\\\n\r\t\a\b', '"\\nrtab', strict=True)
}


def _escaped(part: Any) -> str:
    return (part if isinstance(part, bytes) else str(part).encode()).decode("latin-1").translate(_ESCAPES)
