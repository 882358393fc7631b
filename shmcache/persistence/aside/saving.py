"""Saves a data directory's files as a new set in `aside/`, before other data replace them.

A set is itself a data directory. It consists of hard links, so it takes disk space only once retention has
removed the originals. It gets its name when all of it is on disk.
"""

import contextlib
import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

from ...errors import DamagedFile, ShmcacheError
from .. import libraries, segments, snapshots
from ..blocks import BlockKind
from ..files import Files, write_synced
from ..lifecycle.markers import KEPT_ASIDE, say_restored, upstream_of
from ..locking import ASIDE, WRITTEN_SET
from ..recovery import find_restore
from ..retention import Policy, Stored, plan_retention
from .sets import (
    RECORD,
    UNFINISHED,
    FileVersion,
    automatic_sets,
    delete_set,
    file_versions,
    list_sets,
    unused_path,
)


def save_aside(files: Files, directory: Path, reason: str, log: Any, used_bytes: int | None = None) -> None:
    """Does nothing if the files have no data, or if a set has them already. Raises OSError.

    `used_bytes`: the size of these data in memory. The files overstate it if keys were overwritten.
    """
    versions, earlier = list(file_versions(directory)), automatic_sets(directory)
    saved = {version for one in earlier for version in file_versions(one.path)}
    if not any(_has_data(directory, one.name) for one in versions if one not in saved):
        if earlier:
            # The process that made the latest set may have died before this sync.
            files.sync_folder(directory / ASIDE)
        return
    record = {
        "reason": reason,
        "number": earlier[-1].number + 1 if earlier else 1,
        "data_bytes": _loaded_bytes(directory, versions) if used_bytes is None else used_bytes,
        "is_memory_size": used_bytes is not None,
        "file_bytes": sum(one.size for one in versions),
        "has_own_writes": not upstream_of(directory),
    }
    names = [one.name for one in versions] + [Path(name) for name in (libraries.NAME, *KEPT_ASIDE)]
    path = _write_set(files, directory, UNFINISHED, names, lambda _: record)
    log.warning("other data replace those on disk; the former files are kept", path=str(path), reason=reason)
    for old in plan_retention(Stored(sets=automatic_sets(directory)), Policy()).sets:
        log.warning("deleting an older set of replaced files", path=str(old.path))
        delete_set(files, old)


def add_written_set(
    files: Files, directory: Path, reason: str, used_bytes: int, write: Callable[[Path], None], history: int
) -> Path:
    """`write` gets an empty data directory. The keeper may make another set meanwhile. Raises OSError.

    A `history` is saved only once, because a second attempt finds the memory already changed.
    """
    for one in automatic_sets(directory):
        if one.history == history:
            return one.path

    def fill(new: Path) -> dict[str, Any]:
        write(new)
        number = max((one.number for one in automatic_sets(directory)), default=0) + 1
        sizes = {"data_bytes": used_bytes, "file_bytes": sum(one.size for one in file_versions(new))}
        flags = {"is_memory_size": True, "has_own_writes": True}
        return {"reason": reason, "number": number, "history": history} | flags | sizes

    return _write_set(files, directory, WRITTEN_SET, [], fill)


def complete_restore_sets(files: Files, directory: Path, manifest: snapshots.Manifest) -> None:
    """Before retention deletes a snapshot. Raises OSError.

    The set of a `snapshot restore` has only the manifest of the snapshot that its AOF continues. Earlier
    links would make `cp` refuse to merge the set back.
    """
    source = snapshots.snapshot_folder(directory, manifest.number)
    for saved in list_sets(directory):
        # A directory that belongs to another user must not stop retention.
        with contextlib.suppress(ShmcacheError, PermissionError, NotADirectoryError):
            if (
                not saved.number
                and snapshots.read_manifest(saved.path, manifest.number).shards == manifest.shards
            ):
                target = snapshots.snapshot_folder(saved.path, manifest.number)
                for shard in manifest.shards:
                    with contextlib.suppress(FileExistsError, FileNotFoundError):
                        files.link(source / shard.file, target / shard.file)
                files.sync_folder(target)


def _write_set(
    files: Files, directory: Path, hidden: str, names: list[Path], fill: Callable[[Path], dict[str, Any]]
) -> Path:
    """`fill` returns the set's record."""
    with contextlib.suppress(FileExistsError):
        files.make_folder(directory / ASIDE)
    files.sync_folder(directory)
    new = directory / ASIDE / hidden
    folders = sorted(
        {new, new / snapshots.FOLDER, new / segments.FOLDER, *(new / name.parent for name in names)}
    )
    files.remove_tree(new)
    try:
        for folder in folders:
            files.make_folder(folder)
        for name in names:
            if (directory / name).is_file():
                files.link(directory / name, new / name)
        write_synced(files, new / RECORD, json.dumps(fill(new)).encode())
        # Loading a set is a restore, so data in /dev/shm must not win over it.
        say_restored(files, new)
        for folder in folders:
            files.sync_folder(folder)
        files.rename(new, path := unused_path(directory))
    finally:
        files.remove_tree(new)
    files.sync_folder(path.parent)
    return path


def _has_data(directory: Path, name: Path) -> bool:
    """A corrupt file may have some."""
    try:
        if name.suffix == ".snap":
            return snapshots.read_manifest(directory, int(name.parent.name)).keys > 0
        if name.suffix == ".aof":
            with segments.open_segment(directory / name) as (_, blocks):
                return any(block.head.kind != BlockKind.END for block in blocks)
    except ShmcacheError:
        return True
    return False


def _loaded_bytes(directory: Path, versions: list[FileVersion]) -> int:
    """Older snapshots do not count: they stay in the directory after the data were emptied."""
    try:
        restore = find_restore(directory)
    except DamagedFile:
        return sum(one.size for one in versions)
    if restore is None:
        return 0
    log_bytes = sum(segments.segment_path(directory, number).stat().st_size for number in restore.segments)
    return log_bytes + (sum(shard.raw_bytes for shard in restore.snapshot.shards) if restore.snapshot else 0)
