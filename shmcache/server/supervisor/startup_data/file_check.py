"""Checks that the files can be loaded, before a start discards the data in /dev/shm for them."""

import contextlib
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from ....config import Config, format_size
from ....errors import ConfigError, DamagedFile, InstanceNotFound, LayoutMismatch
from ....limits import COLD_START_EXCESS_MAX
from ....persistence.blocks import Cipher
from ....persistence.files import file_crc32
from ....persistence.lifecycle import markers
from ....persistence.recovery import Restore
from ....persistence.segments import scan, segment_path
from ....persistence.snapshots import ShardFile, snapshot_folder, verify_shard
from ....protocol.shm.persistence import PersistenceRegion
from ..plan import Plan
from ..progress import Note
from ..regions import leftovers


def check_fit(config: Config, plan: Plan, restore: Restore) -> None:
    """Only regions of the same data tell how much memory the files need. Raises ConfigError."""
    if config.memory.policy != "noeviction" or restore.until_ms:
        return
    with contextlib.suppress(InstanceNotFound, LayoutMismatch):
        if markers.token_of(restore.folder) not in markers.tokens_of(PersistenceRegion.open(plan.instance)):
            return
        headers = [item.info for item in leftovers(plan.instance) if item.info]
        needed, keys, expires = (
            sum(one[name] for one in headers) for name in ("used_bytes", "keys", "expires")
        )
        # Keys with a TTL may have expired since.
        needed = needed * (keys - expires) // max(1, keys)
        if restore.snapshot is not None and not restore.segments:
            needed = needed * min(keys, restore.snapshot.keys) // max(1, keys)
        if needed > config.memory.memory * COLD_START_EXCESS_MAX:
            raise ConfigError(
                f"the data on disk need at least {format_size(needed)}, and do not fit into --memory under "
                "noeviction: raise --memory. The data in /dev/shm are kept until `shmcache stop --purge`"
            )


def check_files(restore: Restore, cipher: Cipher | None, threads: int, progress: Note) -> None:
    """Read every file that the workers will load. Raises DamagedFile, OSError."""
    files: dict[Path, ShardFile | None] = {}
    if snapshot := restore.snapshot:
        files = {snapshot_folder(restore.folder, snapshot.number) / one.file: one for one in snapshot.shards}
    files |= dict.fromkeys(segment_path(restore.folder, number) for number in restore.segments)
    total, done, lock = sum(path.stat().st_size for path in files), 0, threading.Lock()

    def note(size: int) -> None:
        nonlocal done
        with lock:
            progress(done := done + size, total)

    def check(path: Path, part: ShardFile | None) -> None:
        if part is None:
            if not (found := scan(path, cipher)).is_whole:
                raise found.torn or DamagedFile(str(path), found.end, "the segment has no end marker")
            note(found.end)
        elif file_crc32(path, note) != part.crc32:
            # This finds the corrupt block.
            verify_shard(path, part, cipher)

    with ThreadPoolExecutor(threads, "check") as pool:
        list(pool.map(check, files, files.values()))
