"""Libraries of functions on disk: a file of one block (blocks.py), compressed and encrypted as all else is.

    DATA_DIR/libraries            the newest, written whenever they change
    a snapshot's manifest         the same bytes in base64, as they were when it was begun: so they go where the snapshot goes
    log/SEGMENT.libraries-TIME    each change, by Unix millisecond: it goes where its segment goes

What they say themselves is not looked at here: bytes in, the same bytes out.
"""

import base64
import binascii
import io
import re
import secrets
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from ..errors import DamagedFile
from .blocks import BlockKind, BlockReader, BlockWriter, Cipher, FileKind, Head
from .files import Files, replace_durably
from .segments import FOLDER as LOG_FOLDER
from .segments import segment_path
from .snapshots import Manifest

NAME: Final = "libraries"
_LEVEL: Final = 3
"""Of zstd."""


def pack(data: bytes, cipher: Cipher | None) -> bytes:
    """The bytes of the file."""
    blocks = BlockWriter(secrets.token_bytes(16), _LEVEL, cipher)
    header = blocks.header(FileKind.LIBRARIES, {})
    return header + blocks.block(Head(BlockKind.LIBRARIES, 0, 0, 0, 0, 0), data) + blocks.block(Head(BlockKind.END, 0, 0, 0, 0, 0), b"")


def unpack(packed: bytes, name: str, cipher: Cipher | None) -> tuple[bytes, str]:
    """The libraries, and with which key they were encrypted ("": none). Raises DamagedFile, WrongKey."""
    reader = BlockReader(io.BytesIO(packed), name, FileKind.LIBRARIES, cipher)
    found = list(reader)
    if [block.head.kind for block in found] != [BlockKind.LIBRARIES, BlockKind.END]:
        raise DamagedFile(name, reader.at, "expected a block of function libraries and an end marker")
    return reader.records(found[0]), str(reader.meta.get("key", ""))


def in_manifest(data: bytes, cipher: Cipher | None) -> str:
    """As a manifest carries them."""
    return base64.b64encode(pack(data, cipher)).decode()


def of_manifest(manifest: Manifest, cipher: Cipher | None) -> bytes | None:
    """Those of a snapshot; None if it has none, or knows nothing of such. Raises DamagedFile, WrongKey."""
    if not manifest.libraries:
        return None
    name = f"the function libraries of snapshot {manifest.number}"
    try:
        packed = base64.b64decode(manifest.libraries, validate=True)
    except (binascii.Error, ValueError) as error:
        raise DamagedFile(name, 0, f"not base64: {error}") from None
    return unpack(packed, name, cipher)[0]


def save(files: Files, folder: Path, data: bytes, cipher: Cipher | None) -> None:
    """On the disk when it returns, whole. Raises OSError; then the ones before are still there."""
    replace_durably(files, folder / NAME, pack(data, cipher))


def load(folder: Path, cipher: Cipher | None) -> tuple[bytes, str] | None:
    """As `unpack`; None if none were ever saved. Raises DamagedFile, WrongKey, OSError."""
    try:
        packed = (folder / NAME).read_bytes()
    except FileNotFoundError:
        return None
    return unpack(packed, str(folder / NAME), cipher)


def log_change(files: Files, folder: Path, segment: int, time_ms: int, data: bytes, cipher: Cipher | None) -> None:
    """Add them to the append-only file. Raises OSError."""
    replace_durably(files, segment_path(folder, segment).with_suffix(f".{NAME}-{time_ms:013d}"), pack(data, cipher))


def changes_among(names: Iterable[str], segments: Iterable[int], until_ms: int = 0) -> list[str]:
    """The logged changes of these segments, oldest first. `names` are relative to a data directory or an archive."""
    wanted, matches = set(segments), (re.fullmatch(rf"{LOG_FOLDER}/(\d+)\.{NAME}-(\d+)", name) for name in names)
    return sorted(one[0] for one in matches if one and int(one[1]) in wanted and (not until_ms or int(one[2]) <= until_ms))


def logged_changes(folder: Path, segments: Iterable[int], until_ms: int = 0) -> list[str]:
    """As `changes_among`, in a data directory."""
    return changes_among((f"{LOG_FOLDER}/{path.name}" for path in (folder / LOG_FOLDER).glob(f"*.{NAME}-*")), segments, until_ms)
