"""Point-in-time recovery: which files give the state at a time, or which times they can give instead.

A stamp alone does not date a snapshot: after a restore, a new snapshot has only old stamps.
"""

from bisect import bisect
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

from .._engine import noted_gaps
from ..errors import ConfigError, DamagedFile, WrongKey
from .blocks import Cipher
from .recovery import Restore, restore_from, time_text
from .segments import SegmentMeta, SegmentReader, open_segment, scan, segment_numbers, segment_path
from .snapshots import Manifest, Purpose, read_manifest, snapshot_numbers

_NEAR_MS: Final = 60_000
"""Gaps are looked for in the segments of so much time before and after a recovery's, and in one more."""


def _dated_ms(manifest: Manifest) -> int:
    """A time whose state it has. Stamps can be ahead of the clock."""
    return max(manifest.ended_ms, manifest.last_ms)


def _around(manifests: list[Manifest], until_ms: int) -> tuple[Manifest | None, Manifest | None]:
    """The newest snapshot from before that time, and the one after it."""
    before = next((one for one in reversed(manifests) if _dated_ms(one) <= until_ms), None)
    return before, next((one for one in manifests if before is None or one.number > before.number), None)


def choose_snapshot(
    manifests: list[Manifest], segments: list[int], until_ms: int, where: str
) -> Manifest | None:
    """The one to begin with; None: the first segment. Raises ConfigError."""
    before, after = _around(manifests, until_ms)
    if (before.first_segment if before else 1) in segments or after is None:
        return before
    is_same_run = after.purpose != Purpose.RECOVERY and (before is None or before.lineage == after.lineage)
    if _is_of_replica(before) or _is_of_replica(after):
        # A full sync, which begins a new history, brings no stamps of the deletions that the replica missed.
        is_same_run &= before is not None and before.replication == after.replication
    if is_same_run and 0 < after.last_ms <= until_ms:
        # Nothing was written between that time and this snapshot.
        return after
    if before is None:
        oldest = time_text(_dated_ms(after))
        raise ConfigError(
            f"no snapshot in {where} is from before that time: the oldest has data up to {oldest}"
        )
    if until_ms > _dated_ms(before):
        raise _uncovered(where, _dated_ms(before), after)
    return before


def find_restore_at(
    folder: Path,
    until_ms: int,
    cipher: Cipher | None = None,
    where: str = "",
    archived: Sequence[Manifest] = (),
) -> Restore | None:
    """None if the directory holds nothing. Raises ConfigError if it lacks that time, DamagedFile, OSError.

    `archived`: all snapshots of the archive that the directory was fetched from.
    """
    where = where or str(folder)
    manifests = [read_manifest(folder, number) for number in snapshot_numbers(folder)]
    snapshot = choose_snapshot(manifests, segment_numbers(folder), until_ms, where)
    if (restore := restore_from(folder, snapshot, cipher)) is None:
        return None
    if snapshot is None:
        with open_segment(segment_path(folder, 1), cipher) as (first, _):
            if until_ms < first.created_ms:
                raise ConfigError(
                    f"the AOF in {where} begins after that time, at {time_text(first.created_ms)}"
                )
        start_ms = first.created_ms
    else:
        start_ms = _dated_ms(snapshot)
    later = [one for one in archived or manifests if snapshot is None or one.number > snapshot.number]
    if until_ms > start_ms:
        end_ms = max(start_ms, _log_end_ms(restore, later, until_ms, cipher))
        if until_ms > end_ms:
            raise _uncovered(where, end_ms, later[0] if later else None)
        if gap := _gap_around(until_ms, _noted_gaps(restore, until_ms, cipher)):
            before, after = time_text(max(gap[0] - 1, start_ms)), time_text(gap[1])
            raise ConfigError(
                f"the AOF in {where} lacks a large value that was overwritten just after that time: "
                f"use --until {before}, or --until {after}"
            )
    return replace(restore, until_ms=until_ms)


def _noted_gaps(restore: Restore, until_ms: int, cipher: Cipher | None) -> list[tuple[int, int]]:
    """The periods near that time in which the AOF lacks a value. Without its key, a segment shows none."""
    paths, gaps = [segment_path(restore.folder, number) for number in restore.segments], []
    created_ms = partial(_created_ms, cipher=cipher)
    first = max(0, bisect(paths, until_ms - _NEAR_MS, key=created_ms) - 1)
    for path in paths[first : bisect(paths, until_ms + _NEAR_MS, key=created_ms) + 1]:
        # The load reports corruption, and a running keeper may be writing the last block.
        with open_segment(path, cipher) as (meta, reader), suppress(DamagedFile, WrongKey):
            for block in SegmentReader(meta, reader, dict.fromkeys(meta.starts, 0)):
                if block.head.last_stamp >> 16 >= until_ms - _NEAR_MS:
                    gaps += [(start >> 16, end >> 16) for start, end in noted_gaps(reader.records(block))]
    return gaps


def _created_ms(path: Path, cipher: Cipher | None) -> int:
    with open_segment(path, cipher) as (meta, _):
        return meta.created_ms


def _gap_around(time_ms: int, gaps: list[tuple[int, int]]) -> tuple[int, int] | None:
    """The run of adjoining gaps that includes that time. A gap includes its start, and not its end."""
    first = last = 0
    for start, end in sorted(gaps):
        if start > max(last, time_ms):
            break
        first, last = start if start > last else first, max(last, end)
    return (first, last) if first <= time_ms < last else None


def _is_of_replica(manifest: Manifest | None) -> bool:
    return manifest is not None and manifest.replication.get("role") == "replica"


def _log_end_ms(restore: Restore, later: list[Manifest], until_ms: int, cipher: Cipher | None) -> int:
    """How far the AOF covers the time up to `until_ms`. `later`: the snapshots after that of `restore`.

    An end marker shows that this instance wrote nothing after the last record. But a replica's primary may
    have: while the replica was off, or at any time if a full sync follows.
    """
    base = next((one for one in later if one.first_segment not in restore.segments), None)
    ends_in_sync = base is not None and base.purpose != Purpose.RECOVERY and _is_of_replica(base)
    is_replica = ends_in_sync or any(map(_is_of_replica, [restore.snapshot, *later[:1]]))
    before_sync = [restore.snapshot, *(one for one in later if one.first_segment in restore.segments)]
    was_primary = restore.snapshot is not None and not any(map(_is_of_replica, before_sync))
    metas: list[SegmentMeta] = []
    for number in restore.segments:
        with open_segment(segment_path(restore.folder, number), cipher) as (meta, _):
            if ends_in_sync and metas and meta.lineage != metas[-1].lineage and meta.created_ms > until_ms:
                # Between a cold start and its sync, an instance may write by itself, as when keys expire.
                break
            metas.append(meta)
    for meta in reversed(metas):
        found = scan(segment_path(restore.folder, meta.number), cipher)
        may_lag = (ends_in_sync and not was_primary) or (is_replica and meta.created_ms > until_ms)
        if end_ms := max(found.last_stamp >> 16, found.last_ms if found.is_whole and not may_lag else 0):
            return end_ms
    return 0


def _uncovered(where: str, end_ms: int, after: Manifest | None) -> ConfigError:
    later = f"--until {time_text(_dated_ms(after))}" if after else "omit --until for the newest state"
    return ConfigError(
        f"the files in {where} do not cover that time: use --until {time_text(end_ms)}, or {later}"
    )
