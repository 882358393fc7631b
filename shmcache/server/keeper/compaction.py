"""The sizes by which retention decides when a snapshot replaces the AOF, as in Redis' automatic rewrite."""

import contextlib
from pathlib import Path
from typing import Final

from ...limits import COMPACTION_CHECK_S, COMPACTION_RETRY_S, SNAPSHOT_SPARE_BYTES
from ...persistence.files import free_bytes
from ...persistence.segments import segment_numbers, segments_from
from ...persistence.snapshots import Manifest
from ...persistence.walking import Walk
from ..common.settings import KeeperSettings

_SIZE_MIN: Final = 64 << 10
"""More than the headers of empty segments, so that no setting makes an idle instance compact."""


class Compaction:
    """`written` is always the count of bytes that this keeper has appended."""

    def __init__(self, settings: KeeperSettings) -> None:
        self._folder = Path(settings.data_dir)
        self.percentage, self.min_bytes = settings.rewrite_percentage, settings.rewrite_min_bytes
        self.base_bytes = 0
        """The size of the data at the newest snapshot."""
        self._compression = 1.0
        self._offset = self.written_at_snapshot = 0
        self._check_at = self.retry_at = 0.0
        self._checked = 0

    def note_snapshot(self, manifest: Manifest | None, written: int, used_bytes: int | None) -> None:
        """`used_bytes`: the memory in use, if it has just finished. Writes inflate a running snapshot."""
        first, self._offset, self.retry_at = manifest.first_segment if manifest else 0, -written, 0.0
        with contextlib.suppress(OSError):
            first = first or min(segment_numbers(self._folder), default=1)
            self._offset += sum(status.st_size for _, status in segments_from(self._folder, first))
        if manifest is not None:
            raw_bytes = sum(shard.raw_bytes for shard in manifest.shards)
            self._compression = min(1, manifest.bytes / max(1, raw_bytes))
            self.base_bytes = raw_bytes if used_bytes is None else min(raw_bytes, used_bytes)

    def note_failure(self, now: float) -> None:
        self.retry_at = now + COMPACTION_RETRY_S

    def log_bytes(self, written: int) -> int:
        """What a cold start would replay."""
        return self._offset + written

    def lacks_room(self, walk: Walk, written: int, used_bytes: int) -> bool:
        """Whether further writes could take the disk space that a running snapshot needs."""
        # Writes during the snapshot may compress better than the data. They are half of it at most.
        compression = min(1, 2 * walk.file_bytes / max(1, walk.walked_bytes))
        needed = used_bytes * compression * (1000 - walk.permille) / 1000
        with contextlib.suppress(OSError):
            free = free_bytes(self._folder)
            # The estimate is high, so it does not slow writes that take little of the disk.
            return free < min(needed + SNAPSHOT_SPARE_BYTES, 8 * (written - self.written_at_snapshot))
        return False

    @property
    def log_bytes_max(self) -> int:
        """0: compaction is off."""
        return self.percentage and max(self.min_bytes, self.base_bytes * self.percentage // 100, _SIZE_MIN)

    def snapshot_bytes(self, used_bytes: int) -> int:
        return int(used_bytes * self._compression)

    def begins_check(self, now: float, written: int, stride_bytes: int) -> bool:
        """Also by bytes, because fast writes fill a small disk between two timed checks."""
        if now < self._check_at and written < self._checked + stride_bytes:
            return False
        self._check_at, self._checked = now + COMPACTION_CHECK_S, written
        return True
