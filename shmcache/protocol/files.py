"""Decodes the text files that users give us, and replaces files atomically."""

import contextlib
import io
import os
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO

from ..errors import ConfigError


def decode_text(data: bytes, name: Path | str, errors: str = "strict") -> str:
    """UTF-8 without its byte-order mark, and with LF as the line end. `errors` is that of `bytes.decode`.

    Raises ConfigError, which never quotes the text.
    """
    # UTF-16 without a mark is often valid UTF-8, but it has zero bytes from its start.
    # A file with binary parts may have them later.
    line = 1 + data.count(b"\n", 0, data.find(0))
    try:
        if 0 not in (data if errors == "strict" else data[:4]):
            return io.TextIOWrapper(io.BytesIO(data), "utf-8-sig", errors).read()
    except UnicodeDecodeError as error:
        line = 1 + error.object.count(b"\n", 0, error.start)
    raise ConfigError(f"{name}, line {line}: this is not valid UTF-8 text: save the file as UTF-8")


@contextlib.contextmanager
def replacing(
    path: Path, gid: int = -1, mode: int | None = None, *, syncs: bool = False, temporary: str = ""
) -> Iterator[BinaryIO]:
    """A file that atomically replaces `path` if the block succeeds. Raises OSError, with a file name.

    Without a `mode`, only its owner and the group `gid` may read it. With `syncs`, its data are on disk
    before it gets its name. `temporary` is its name until then.
    """
    fresh = path.with_name(temporary or f".{path.name}.{os.getpid()}.new")
    try:
        # The file of a killed process would keep its mode and its owner.
        fresh.unlink(missing_ok=True)
        with open(os.open(fresh, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
            yield file
            file.flush()
            if syncs:
                os.fsync(file.fileno())
        if gid >= 0:
            os.chown(fresh, -1, gid)
        if gid >= 0 or mode is not None:
            fresh.chmod(0o640 if mode is None else mode)
        fresh.rename(path)
    except BaseException as error:
        with contextlib.suppress(OSError):
            fresh.unlink()
        # The error of a full disk names no file.
        if isinstance(error, OSError) and error.errno and not error.filename:
            error.filename = str(path)
        raise
