"""When a snapshot replaces the append-only file, as Redis' automatic AOF rewrite does."""

import contextlib
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Final

from ...limits import COMPACTION_CHECK_S, COMPACTION_EARLY_BYTES_MIN, COMPACTION_RETRY_S, SNAPSHOT_SPARE_BYTES
from ...persistence.segments import segment_numbers, segment_path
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
        self._check_at = 0.0

    def note_snapshot(self, manifest: Manifest | None, written: int, used_bytes: int | None) -> None:
        """`used_bytes`: the memory in use, if it has just finished. Writes inflate a running snapshot."""
        first, self._offset, self._check_at = manifest.first_segment if manifest else 0, -written, 0.0
        for number in segment_numbers(self._folder):
            with contextlib.suppress(OSError):
                self._offset += segment_path(self._folder, number).stat().st_size if number >= first else 0
        if manifest is not None:
            raw_bytes = sum(shard.raw_bytes for shard in manifest.shards)
            self._compression = min(1, manifest.bytes / max(1, raw_bytes))
            self.base_bytes = raw_bytes if used_bytes is None else min(raw_bytes, used_bytes)

    def note_failure(self, now: float) -> None:
        self._check_at = now + COMPACTION_RETRY_S

    def log_bytes(self, written: int) -> int:
        """What a cold start would replay."""
        return self._offset + written

    def lacks_room(self, walk: Walk, written: int, used_bytes: int) -> bool:
        """Whether further writes could take the disk space that a running snapshot needs."""
        # Writes during the snapshot may compress better than the data. They are half of it at most.
        compression = min(1, 2 * walk.file_bytes / max(1, walk.walked_bytes))
        needed = used_bytes * compression * (1000 - walk.permille) / 1000
        with contextlib.suppress(OSError):
            free = shutil.disk_usage(self._folder).free
            # The estimate is high, so it does not slow writes that take little of the disk.
            return free < min(needed + SNAPSHOT_SPARE_BYTES, 8 * (written - self.written_at_snapshot))
        return False

    def is_due(self, now: float, written: int, used_bytes: Callable[[], int]) -> bool:
        if not self.percentage or now < self._check_at:
            return False
        self._check_at, size = now + COMPACTION_CHECK_S, self.log_bytes(written)
        if size >= max(self.min_bytes, self.base_bytes * self.percentage // 100, _SIZE_MIN):
            return True
        if size < COMPACTION_EARLY_BYTES_MIN:
            return False
        # Early enough for the snapshot, and for the writes during it, which go into both.
        snapshot = used_bytes() * self._compression
        with contextlib.suppress(OSError):
            return (
                size > snapshot / 10
                and snapshot < shutil.disk_usage(self._folder).free < 3 * snapshot + 2 * size
            )
        return False
