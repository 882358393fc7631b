"""A cluster node's file `slots` in its archive.

Each content is an object `slots/TIME`, named by the Unix millisecond at which the node stored it. So a
restore to a point in time finds the slot owners of that time.
"""

from collections.abc import Iterable
from pathlib import Path

from .archive import Archive
from .lifecycle.markers import SLOTS_FILE, read_slots_file


def _name(time_ms: int) -> str:
    return f"{SLOTS_FILE}/{time_ms:013d}"


def _times(names: Iterable[str]) -> list[int]:
    parts = (name.partition("/") for name in names)
    return sorted(
        int(time_ms) for folder, _, time_ms in parts if folder == SLOTS_FILE and time_ms.isdecimal()
    )


def send_slots(archive: Archive, there: dict[str, int], folder: Path) -> None:
    """Upload the file if it has changed. `there`: the archive's listing, which is kept current.

    Raises ArchiveError, OSError.
    """
    if (found := read_slots_file(folder)) is None:
        return
    data, time_ms = found
    latest_ms = max(_times(there), default=0)
    if not latest_ms or archive.read(_name(latest_ms)) != data:
        # The previous host's clock may have been ahead.
        name = _name(max(time_ms, latest_ms + 1))
        archive.put(name, data)
        there[name] = len(data)


def outdated_slots(names: Iterable[str], oldest_ms: int) -> list[str]:
    """The objects that no restore to `oldest_ms` or later reads."""
    return [_name(time_ms) for time_ms in _times(names) if time_ms <= oldest_ms][:-1]


def _current(names: Iterable[str], until_ms: int) -> str | None:
    times = [time_ms for time_ms in _times(names) if not until_ms or time_ms <= until_ms]
    return _name(times[-1]) if times else None


def read_slots(archive: Archive, until_ms: int) -> bytes | None:
    """The file as of that time, or with 0 the newest. None if the archive has none. Raises ArchiveError."""
    name = _current(archive.list(SLOTS_FILE), until_ms)
    return None if name is None else archive.read(name)


def read_slots_of_nodes(archive: Archive, until_ms: int) -> list[bytes]:
    """As `read_slots`, for each archive `NODE/` under this prefix. Raises ArchiveError."""
    by_node: dict[str, list[str]] = {}
    for node, _, name in (name.partition("/") for name in archive.list()):
        by_node.setdefault(node, []).append(name)
    current = {node: _current(names, until_ms) for node, names in by_node.items()}
    return [archive.read(f"{node}/{name}") for node, name in current.items() if name is not None]
