"""Reads the function libraries that earlier releases saved outside the log: a file of one block (blocks.py), compressed and encrypted as all else is.

    DATA_DIR/libraries            the newest
    a snapshot's manifest         the same bytes in base64, as they were when it was begun: so they go where the snapshot goes
    log/SEGMENT.libraries-TIME    each change, by Unix millisecond: it goes where its segment goes

Records in a snapshot or the AOF override them.
"""

import base64
import binascii
import io
import re
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from ..errors import DamagedFile
from .blocks import BlockKind, BlockReader, Cipher, FileKind
from .recovery import Restore
from .segments import FOLDER as LOG_FOLDER
from .snapshots import Manifest

NAME: Final = "libraries"


def unpack(packed: bytes, name: str, cipher: Cipher | None) -> bytes:
    """Raises DamagedFile, WrongKey."""
    reader = BlockReader(io.BytesIO(packed), name, FileKind.LIBRARIES, cipher)
    found = list(reader)
    if [block.head.kind for block in found] != [BlockKind.LIBRARIES, BlockKind.END]:
        raise DamagedFile(name, reader.at, "expected a block of function libraries and an end marker")
    return reader.records(found[0])


def of_manifest(manifest: Manifest, cipher: Cipher | None) -> bytes | None:
    """Those of a snapshot; None if it has none, or knows nothing of such. Raises DamagedFile, WrongKey."""
    if not manifest.libraries:
        return None
    name = f"the function libraries of snapshot {manifest.number}"
    try:
        packed = base64.b64decode(manifest.libraries, validate=True)
    except (binascii.Error, ValueError) as error:
        raise DamagedFile(name, 0, f"not base64: {error}") from None
    return unpack(packed, name, cipher)


def load(folder: Path, cipher: Cipher | None) -> bytes | None:
    """As `unpack`; None if none were ever saved. Raises DamagedFile, WrongKey, OSError."""
    try:
        packed = (folder / NAME).read_bytes()
    except FileNotFoundError:
        return None
    return unpack(packed, str(folder / NAME), cipher)


def changes_among(names: Iterable[str], segments: Iterable[int], until_ms: int = 0) -> list[str]:
    """The logged changes of these segments, oldest first. `names` are relative to a data directory or an archive."""
    wanted, matches = set(segments), (re.fullmatch(rf"{LOG_FOLDER}/(\d+)\.{NAME}-(\d+)", name) for name in names)
    return sorted(one[0] for one in matches if one and int(one[1]) in wanted and (not until_ms or int(one[2]) <= until_ms))


def logged_changes(folder: Path, segments: Iterable[int], until_ms: int = 0) -> list[str]:
    """As `changes_among`, in a data directory."""
    return changes_among((f"{LOG_FOLDER}/{path.name}" for path in (folder / LOG_FOLDER).glob(f"*.{NAME}-*")), segments, until_ms)


def on_disk(restore: Restore, cipher: Cipher | None) -> bytes | None:
    """Those that belong to these data; None if there are none. Raises DamagedFile, WrongKey, OSError."""
    folder = restore.folder
    # An append-only file without a snapshot may have only the newest.
    goes_back = bool(restore.until_ms and (restore.snapshot or logged_changes(folder, restore.segments)))
    if not goes_back and (found := load(folder, cipher)) is not None:
        return found
    for name in logged_changes(folder, restore.segments, restore.until_ms)[-1:]:
        return unpack((folder / name).read_bytes(), str(folder / name), cipher)
    return of_manifest(restore.snapshot, cipher) if restore.snapshot else None
