"""The history region: the figures of the last hour and day, and the last events. The supervisor is its only writer.

    offset  size        content, little-endian
    0       256         magic "SHMCHIST", layout version (4), zeros
    256     1 x 256     pulse: when the supervisor looked last (float64); 0 after a stop
    512     360 x 128   hour: a `Row` every 10 s
    46592   1440 x 128  day: a `Row` every minute
    230912  1000 x 256  events: time (float64), count (4), kind (24), text (208); UTF-8, padded with zeros

Each part is a ring of records. A record is a crc32 of its rest (4), its number from 1 on (8), and its content.
No word points at the newest record, so a torn or damaged record costs only itself.
The region is not mapped: a full /dev/shm or a truncated object is an error, never a SIGBUS.
"""

import contextlib
import os
import struct
import zlib
from typing import Any, Final, NamedTuple

from ..errors import LayoutMismatch
from ..limits import (
    HISTORY_DAY_ROWS,
    HISTORY_EVENTS_MAX,
    HISTORY_HOUR_ROWS,
    HISTORY_KIND_EVENTS_MAX,
    HISTORY_KIND_WINDOW_S,
)
from ..protocol.shm.names import history_name
from ..protocol.shm.presence import is_running
from ..protocol.shm.regions import check_owner, create_region, opened, owner_of
from .figures import Figures

HISTORY_LAYOUT_VERSION: Final = 1
_MAGIC: Final = b"SHMCHIST"
_HEADER: Final = _MAGIC + HISTORY_LAYOUT_VERSION.to_bytes(4, "little")


class Row(NamedTuple):
    """The `seconds` before `time`: rates are means, the other figures are those at the end."""

    time: float
    seconds: float
    ops_per_s: float
    hits_per_s: float
    misses_per_s: float
    evicted_per_s: float
    expired_per_s: float
    errors_per_s: float
    slow_per_s: float
    busy: float
    """Share of its time that the busiest shard worked."""
    behind_s: float
    """Of a replica."""
    busiest_shard: int
    replicas_good: int
    keys: int
    used_bytes: int
    memory_bytes: int


class Event(NamedTuple):
    time: float
    kind: str
    text: str


class Ring(NamedTuple):
    offset: int
    records: int
    content: struct.Struct

    @property
    def record_bytes(self) -> int:
        return 12 + self.content.size

    @property
    def end(self) -> int:
        return self.offset + self.records * self.record_bytes

    def read(self, data: bytes) -> list[tuple[int, tuple[Any, ...]]]:
        """Number and content of each whole record, oldest first."""
        found, size = [], self.record_bytes
        for at in range(self.offset, min(self.end, len(data)) - size + 1, size):
            checksum, number = struct.unpack_from("<IQ", data, at)
            if number and checksum == zlib.crc32(data[at + 4 : at + size]):
                found.append((number, self.content.unpack_from(data, at + 12)))
        return sorted(found)

    def write(self, fd: int, number: int, *content: object) -> None:
        rest = struct.pack("<Q", number) + self.content.pack(*content)
        at = self.offset + (number - 1) % self.records * self.record_bytes
        os.pwrite(fd, struct.pack("<I", zlib.crc32(rest)) + rest, at)


_PULSE: Final = Ring(256, 1, struct.Struct("<d236x"))
HOUR: Final = Ring(_PULSE.end, HISTORY_HOUR_ROWS, struct.Struct("<d10f2I3Q36x"))
DAY: Final = Ring(HOUR.end, HISTORY_DAY_ROWS, HOUR.content)
_EVENTS: Final = Ring(DAY.end, HISTORY_EVENTS_MAX, struct.Struct("<dI24s208s"))
HISTORY_BYTES: Final = _EVENTS.end
assert (DAY.offset, _EVENTS.offset, HISTORY_BYTES) == (46_592, 230_912, 486_912), "other sizes are another layout"


def _is_other_layout(data: bytes) -> bool:
    return len(data) >= len(_HEADER) and data.startswith(_MAGIC) and not data.startswith(_HEADER)


def _death(data: bytes) -> list[Event]:
    """The event that a killed supervisor could not write."""
    text = "the instance did not shut down cleanly: its supervisor was killed or crashed"
    return [Event(time, "killed", text) for _, (time,) in _PULSE.read(data) if time]


def _row(row: Row) -> dict[str, Any]:
    reads = row.hits_per_s + row.misses_per_s
    figures = {name: round(value, 4) for name, value in row._asdict().items()}
    return figures | {"hit_ratio": round(row.hits_per_s / reads, 4) if reads else None}


def _event(time: float, count: int, *texts: bytes) -> dict[str, Any]:
    kind, text = (field.rstrip(b"\0").decode(errors="ignore") for field in texts)
    more = f" (and {count - 1} more of this kind before)" if count > 1 else ""
    return {"time": time, "kind": kind, "text": text + more, "count": count}


def read_history(instance: str) -> dict[str, Any]:
    """`hour`, `day` and `events`, ordered by time, whether the instance runs or not; empty if it has no history.

    Raises LayoutMismatch, InstanceNotFound (it is another user's).
    """
    data, was_running = b"", is_running(instance)
    with contextlib.suppress(FileNotFoundError), opened(history_name(instance)) as fd:
        data = os.pread(fd, HISTORY_BYTES, 0)
    if _is_other_layout(data):
        raise LayoutMismatch(f"the history of instance {instance!r} has a different layout: use the same release as the server")
    found = {
        "hour": [_row(Row(*content)) for _, content in HOUR.read(data)],
        "day": [_row(Row(*content)) for _, content in DAY.read(data)],
        "events": [_event(*content) for _, content in _EVENTS.read(data)],
    }
    if not was_running and not is_running(instance):
        found["events"] += [event._asdict() | {"count": 1} for event in _death(data)]
    return {name: sorted(items, key=lambda item: item["time"]) for name, items in found.items()}


class HistoryWriter:
    """Continues the history that an earlier run left. All methods raise OSError."""

    def __init__(self, instance: str, gid: int = -1) -> None:
        """Raises StartFailed if the object is another user's."""
        name = history_name(instance)
        check_owner(name, owner_of(name))
        self._fd = create_region(name, gid=gid)
        self._windows: dict[str, tuple[float, int, int]] = {}
        """Kind -> when its window began, its events since, the number of the last one."""
        try:
            os.fchmod(self._fd, 0o600 if gid < 0 else 0o640)
            data = os.pread(self._fd, HISTORY_BYTES, 0)
            if _is_other_layout(data):
                data = b""
                os.ftruncate(self._fd, 0)
            # Reserved now, so that the history also covers a time in which /dev/shm is full.
            os.posix_fallocate(self._fd, 0, HISTORY_BYTES)
            os.pwrite(self._fd, _HEADER, 0)
            self._newest = {ring: max(dict(ring.read(data)), default=0) for ring in (HOUR, DAY, _EVENTS)}
            for event in _death(data):
                self.add_event(event)
            self.pulse(0)
        except BaseException:
            self.close()
            raise

    def add_row(self, ring: Ring, row: Row) -> None:
        self._newest[ring] += 1
        ring.write(self._fd, self._newest[ring], *row)

    def add_event(self, event: Event) -> None:
        """A frequent kind overwrites its own last record, so that a crash loop does not push out its cause."""
        began, count, number = self._windows.get(event.kind, (event.time, 0, 0))
        if not 0 <= event.time - began < HISTORY_KIND_WINDOW_S:
            began, count = event.time, 0
        if count < HISTORY_KIND_EVENTS_MAX:
            number = self._newest[_EVENTS] = self._newest[_EVENTS] + 1
        self._windows[event.kind] = began, count + 1, number
        merged = max(1, count + 2 - HISTORY_KIND_EVENTS_MAX)
        _EVENTS.write(self._fd, number, event.time, merged, event.kind.encode(), event.text.encode(errors="replace"))

    def pulse(self, time: float) -> None:
        """The supervisor lives at this time; 0: it has stopped."""
        _PULSE.write(self._fd, 1, time)

    def close(self) -> None:
        os.close(self._fd)


def row_between(before: Figures, after: Figures) -> Row:
    seconds = after.clock - before.clock

    def rate(*names: str) -> float:
        return sum(sum(after.growth(before, name)) for name in names) / seconds

    busy_ns = after.growth(before, "busy_ns")
    return Row(
        time=after.time,
        seconds=seconds,
        ops_per_s=rate("commands", "local_hits", "local_misses"),
        hits_per_s=rate("hits", "local_hits"),
        misses_per_s=rate("misses", "local_misses"),
        evicted_per_s=rate("evicted"),
        expired_per_s=rate("expired"),
        errors_per_s=rate("errors"),
        slow_per_s=rate("slow"),
        busy=min(1.0, max(busy_ns) / 1e9 / seconds),
        behind_s=after.behind_s or 0.0,
        busiest_shard=busy_ns.index(max(busy_ns)),
        replicas_good=after.word("replicas_good"),
        keys=after.total("keys"),
        used_bytes=after.total("used_bytes"),
        memory_bytes=after.total("memory_bytes"),
    )
