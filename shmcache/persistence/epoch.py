"""The replication epoch in which a data directory's instance was last the primary.

Replicas refuse a primary with an older epoch than they have seen. A primary that was once promoted
therefore needs its epoch back after a cold start.
"""

import contextlib
from pathlib import Path
from typing import Final

from .files import Files, replace_durably
from .snapshots import Manifest

FILE: Final = "epoch"


def save_epoch(files: Files, folder: Path, epoch: int) -> None:
    """Raises OSError."""
    replace_durably(files, folder / FILE, b"%d" % epoch)


def saved_epoch(folder: Path, snapshot: Manifest | None) -> int:
    """1 if the instance was never promoted. Archives and earlier releases have it only in snapshots."""
    epoch = 1
    if snapshot is not None and snapshot.replication.get("role") == "primary":
        epoch = int(snapshot.replication["epoch"])
    with contextlib.suppress(FileNotFoundError, ValueError):
        epoch = max(epoch, int((folder / FILE).read_bytes()))
    return epoch
