"""Point-in-time recovery: which files give the state at a time, or which times they can give instead.

A stamp alone does not date a snapshot: after a restore, a new snapshot has only old stamps.
"""

from dataclasses import replace
from pathlib import Path

from ..errors import ConfigError
from .blocks import Cipher
from .recovery import Restore, restore_from, time_text
from .segments import open_segment, scan, segment_numbers, segment_path
from .snapshots import Manifest, Purpose, read_manifest, snapshot_numbers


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
    folder: Path, until_ms: int, cipher: Cipher | None = None, where: str = ""
) -> Restore | None:
    """None if the directory holds nothing. Raises ConfigError if it lacks that time, DamagedFile, OSError."""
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
        end_ms = first.created_ms
    else:
        end_ms = _dated_ms(snapshot)
    if until_ms > end_ms and until_ms > (end_ms := max(end_ms, _log_end_ms(restore, cipher))):
        raise _uncovered(where, end_ms, _around(manifests, until_ms)[1])
    return replace(restore, until_ms=until_ms)


def _log_end_ms(restore: Restore, cipher: Cipher | None) -> int:
    """Only an end marker shows that nothing was written after the last record."""
    for number in reversed(restore.segments):
        found = scan(segment_path(restore.folder, number), cipher)
        if end_ms := max(found.last_stamp >> 16, found.last_ms if found.is_whole else 0):
            return end_ms
    return 0


def _uncovered(where: str, end_ms: int, after: Manifest | None) -> ConfigError:
    later = f"--until {time_text(_dated_ms(after))}" if after else "omit --until for the newest state"
    return ConfigError(
        f"the files in {where} do not cover that time: use --until {time_text(end_ms)}, or {later}"
    )
