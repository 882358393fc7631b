"""A node's last complete state on disk, for an election during a sync (`cluster_node/reloading.py`)."""

import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from ...errors import DamagedFile
from ...limits import SNAPSHOT_POLL_MS
from ...persistence.aside.saving import add_written_set
from ...persistence.blocks import Cipher, open_cipher
from ...persistence.files import OS_FILES
from ...persistence.recovery import Restore, find_restore, read_consistently, records_of
from ...persistence.segments import scan, segment_path
from ...persistence.snapshots import SnapshotWriter
from ...persistence.walking import Walk
from ...replication.shipping import OwnLogs


class OwnFiles:
    def __init__(self, restore: Restore, cipher: Cipher | None) -> None:
        """Raises DamagedFile, OSError."""
        self._restore, self._cipher = restore, cipher
        stamps = [shard.last_stamp for shard in restore.snapshot.shards] if restore.snapshot else []
        for number in reversed(restore.segments):
            found = scan(path := segment_path(restore.folder, number), cipher)
            if not found.is_whole:
                raise DamagedFile(str(path), found.end, "the segment has no end marker")
            if found.last_stamp:
                stamps.append(found.last_stamp)
                break
        self.stamp = max(stamps, default=0)

    @classmethod
    def find(cls, data_dir: str, key_file: str) -> "OwnFiles | None":
        """Raises ShmcacheError, OSError."""
        if not data_dir:
            return None
        folder, cipher = Path(data_dir), open_cipher(key_file)
        restore = read_consistently(folder, partial(find_restore, folder, cipher=cipher))
        return cls(restore, cipher) if restore else None

    def records(self, logs: OwnLogs, shard: int) -> Iterator[bytes]:
        return records_of(self._restore, shard, logs.shards, logs.snapshot.slots, self._cipher)

    def save_memory(self, logs: OwnLogs, history: int) -> str:
        """As a set in `aside/`, because it may have writes that no file has. Returns the set's path."""
        fields = {"instance": logs.snapshot.instance, "lineage": 0, "first_segment": 0}
        fields |= {
            "is_spread": logs.snapshot.table.is_spread,
            "key": self._cipher.key_id if self._cipher else "",
        }
        used_bytes = sum(logs.figures("used_bytes"))

        def write(folder: Path) -> None:
            writer = SnapshotWriter(OS_FILES, folder, 1, level=1, cipher=self._cipher)
            walk = Walk(
                writer, logs.reader, logs.shards, lambda shard: logs.tailer(shard, "aside", None), fields
            )
            try:
                for steps in (*map(walk.copy, range(logs.shards)), walk.finish()):
                    for goes_on in steps:
                        time.sleep(0 if goes_on else SNAPSHOT_POLL_MS / 1000)
                walk.publish()
            finally:
                walk.close()

        folder = self._restore.folder
        return str(add_written_set(OS_FILES, folder, "an unfinished sync", used_bytes, write, history))
