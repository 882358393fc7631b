"""What is wrong with an instance's backups, for `status`, `doctor` and `top`."""

from collections.abc import Iterator, Mapping
from typing import Any

from ..limits import ARCHIVE_LATE_S
from ..protocol.shown import shown


def backup_troubles(keeper: Mapping[str, Any]) -> Iterator[str]:
    """`keeper`: its status, or the part of it that a router's overview has."""
    aof, archive = keeper.get("aof") or {}, keeper.get("archive") or {}
    if aof.get("has_gap"):
        yield "the append-only file has a gap: new writes are not durable until a snapshot has finished"
    if keeper.get("aside_error"):
        yield f"the files that a sync has replaced could not be kept: {shown(keeper['aside_error'])}"
    if archive.get("last_error"):
        yield f"uploads to the archive fail: {shown(archive['last_error'])}"
    if archive.get("lag_s", 0) > ARCHIVE_LATE_S:
        yield f"the archive is {archive['lag_s'] / 60:.0f} minutes behind the disk"
