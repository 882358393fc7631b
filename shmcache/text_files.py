"""Text as editors, spreadsheets and Windows save it: with or without a byte-order mark, in UTF-8 or UTF-16, with any ends of lines."""

import codecs
from pathlib import Path
from typing import Final

from .errors import ConfigError

_MARKS: Final = (
    # That of UTF-32 begins with that of UTF-16.
    (codecs.BOM_UTF32_LE, "utf-32"),
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF8, "utf-8-sig"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
)


def encoding_of(beginning: bytes) -> str:
    """The encoding that a text's first bytes tell."""
    for mark, encoding in _MARKS:
        if beginning.startswith(mark):
            return encoding
    # UTF-16 without a mark: every second byte of plain words is zero, and nothing else has zeros in its text.
    if len(beginning) > 1 and 0 in beginning[:2]:
        return "utf-16-be" if beginning[0] == 0 else "utf-16-le"
    return "utf-8"


def decoded(data: bytes, name: str, errors: str = "strict") -> str:
    """The text, each line ended by a newline alone; `errors` as for `bytes.decode`. Raises ConfigError that names the file, the line and the remedy."""
    encoding = encoding_of(data[:4])
    try:
        text = data.decode(encoding, errors)
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        raise ConfigError(f"{name}, line {line}: this is not valid {encoding.removesuffix('-sig').upper()} text: save the file as UTF-8") from None
    return text.replace("\r\n", "\n").replace("\r", "\n")


def read_text(path: Path | str) -> str:
    """The text of a file. Raises ConfigError, OSError."""
    return decoded(Path(path).read_bytes(), str(path))
