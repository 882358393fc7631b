"""The steps of `snapshot restore`: newer files move to `aside/`, so that the next start loads that snapshot.

After each step the directory holds a state that the instance once had. The data in /dev/shm are disowned
first. Newer snapshots go, newest first; the manifest is detached from its AOF; the AOF goes, newest first.
"""

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from ..aside.sets import unused_path
from ..blocks import Cipher
from ..files import OS_FILES, write_synced
from ..libraries import NAME as LIBRARIES
from ..locking import ASIDE
from ..recovery import prepare_folder
from ..segments import FOLDER as LOG
from ..segments import segment_numbers, segment_path
from ..snapshots import FOLDER as SNAPSHOTS
from ..snapshots import (
    MANIFEST,
    Manifest,
    detach_log,
    read_manifest,
    snapshot_folder,
    snapshot_numbers,
    verify_shard,
)
from .markers import begin_restore, end_restore, forget_recovery, say_restored, unfinished_restore


@dataclass(frozen=True, slots=True)
class Prepared:
    """What was done. `aside`: where everything newer is now, None if there was nothing."""

    manifest: Manifest
    aside: Path | None
    snapshots: tuple[int, ...]
    segments: tuple[int, ...]


def prepare(
    folder: Path, number: int, progress: Callable[[float], None], cipher: Cipher | None = None
) -> Prepared:
    """Make the next start begin with this snapshot and nothing behind it. The caller holds the folder.

    The snapshot is checked before anything is touched. Raises ConfigError, DamagedFile, OSError.
    """
    manifest = read_manifest(folder, number)
    done = 0

    def read(size: int) -> None:
        nonlocal done
        done += size
        progress(done)

    for shard in manifest.shards:
        verify_shard(snapshot_folder(folder, number) / shard.file, shard, cipher, read)
    newer = [n for n in snapshot_numbers(folder) if n > number]
    firsts = [first for n in (number, *newer) if (first := read_manifest(folder, n).first_segment)]
    begun = unfinished_restore(folder, number)
    first, name = begun or (min(firsts, default=0), unused_path(folder).name)
    segments = [n for n in segment_numbers(folder) if n >= first > 0]
    has_libraries = (folder / LIBRARIES).exists()
    if moves_files := bool(begun or newer or first or has_libraries):
        begin_restore(OS_FILES, folder, number, first, name)
    forget_recovery(OS_FILES, folder)
    say_restored(OS_FILES, folder)
    if not moves_files:
        return Prepared(manifest, None, (), ())
    prepare_folder(aside := folder / ASIDE / name)
    # Moving these files back is a restore too, so the data in /dev/shm must not win then.
    say_restored(OS_FILES, aside)
    for n in reversed(newer):
        _move(snapshot_folder(folder, n), aside / SNAPSHOTS)
    if manifest.first_segment:
        _without_log(folder, manifest, aside)
    for n in reversed(segments):
        _move_segment(folder, n, aside)
    if has_libraries:
        # They may be newer; the snapshot has its own.
        _move(folder / LIBRARIES, aside)
    end_restore(OS_FILES, folder)
    return Prepared(manifest, aside, tuple(newer), tuple(segments))


def _move_segment(folder: Path, number: int, aside: Path) -> None:
    """After the files that were kept beside it, which only the segment leads to. Raises OSError."""
    for path in sorted((folder / LOG).glob(f"{segment_path(folder, number).stem}.*"), reverse=True):
        _move(path, aside / LOG)


def _move(path: Path, to: Path) -> None:
    OS_FILES.rename(path, to / path.name)
    # The new name is on the disk before the old one may be gone.
    OS_FILES.sync_folder(to)
    OS_FILES.sync_folder(path.parent)


def _without_log(folder: Path, manifest: Manifest, aside: Path) -> None:
    """Let the manifest say that no log follows; the manifest as it was is kept aside."""
    path = snapshot_folder(folder, manifest.number)
    kept = aside / SNAPSHOTS / path.name
    kept.mkdir(0o700, exist_ok=True)
    write_synced(OS_FILES, kept / MANIFEST, (path / MANIFEST).read_bytes())
    OS_FILES.sync_folder(kept)
    detach_log(OS_FILES, folder, manifest)
