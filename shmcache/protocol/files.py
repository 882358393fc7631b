"""Decodes the text files that users give us."""

import io
from pathlib import Path

from ..errors import ConfigError


def decode_text(data: bytes, name: Path | str, errors: str = "strict") -> str:
    """UTF-8 without its byte-order mark, and with LF as the line end. `errors` is that of `bytes.decode`.

    Raises ConfigError, which never quotes the text.
    """
    # UTF-16 without a mark is often valid UTF-8, but it has zero bytes.
    line = 1 + data.count(b"\n", 0, data.find(0))
    try:
        if 0 not in data:
            return io.TextIOWrapper(io.BytesIO(data), "utf-8-sig", errors).read()
    except UnicodeDecodeError as error:
        line = 1 + error.object.count(b"\n", 0, error.start)
    raise ConfigError(f"{name}, line {line}: this is not valid UTF-8 text: save the file as UTF-8")
