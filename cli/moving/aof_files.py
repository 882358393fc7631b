"""The files of a Redis or Valkey AOF: the manifest of a multi-part AOF, and commands in RESP."""

import codecs
import io
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from shmcache.errors import ConfigError, DamagedFile
from shmcache.limits import AOF_MANIFEST_BYTES_MAX, AOF_TRANSACTION_BYTES_MAX, MOVED_RECORD_BYTES_MAX
from shmcache.protocol.files import decode_text

MANIFEST_SUFFIX: Final = ".manifest"
_PART_NAME: Final = re.compile(r"\.\d+\.(base\.(rdb|aof)|incr\.aof)(\.\w+)?$")
_WORD: Final = re.compile(r'"((?:[^"\\]|\\.)*)"|(\S+)')
_HEADER_BYTES_MAX: Final = 1024
"""Of a line with a count, a length or an annotation such as `#TS:1700000000`."""

Command = list[bytes]


def _manifests(directory: Path) -> list[Path]:
    # Redis writes a new manifest as temp-NAME and then renames it.
    found = directory.glob(f"*{MANIFEST_SUFFIX}")
    return sorted(path for path in found if not path.name.startswith("temp-"))


def find_manifest(directory: Path) -> Path:
    """The manifest of an append-only directory. Raises ConfigError."""
    found = _manifests(directory)
    if len(found) > 1:
        raise ConfigError(f"{directory} holds several AOFs; import one of {', '.join(map(str, found))}")
    if not found:
        nested = next(directory.glob(f"*/*.aof{MANIFEST_SUFFIX}"), None)
        hint = f"; did you mean {nested.parent}?" if nested else ""
        raise ConfigError(f"{directory} is not an append-only directory of Redis: it has no manifest{hint}")
    return found[0]


def _words(line: str) -> list[str]:
    """Redis quotes a name that has spaces or unusual bytes, with C escapes."""
    return [
        plain or codecs.decode(quoted, "unicode_escape").encode("latin-1").decode("utf-8", "surrogateescape")
        for quoted, plain in _WORD.findall(line)
    ]


def read_manifest(path: Path) -> list[Path]:
    """The base file, if there is one, then the incremental files in order. Raises ConfigError, OSError."""
    with path.open("rb") as file:
        data = file.read(AOF_MANIFEST_BYTES_MAX + 1)
    if len(data) > AOF_MANIFEST_BYTES_MAX:
        raise ConfigError(f"{path}: a manifest has at most {AOF_MANIFEST_BYTES_MAX} bytes")
    parts: dict[tuple[str, int], Path] = {}
    for number, line in enumerate(decode_text(data, path).split("\n"), 1):
        if not line.strip() or line.lstrip().startswith("#"):
            continue
        try:
            words = _words(line)
            fields = dict(zip(words[::2], words[1::2], strict=True))
            name, sequence, kind = fields["file"], int(fields["seq"]), fields["type"]
            if kind not in ("b", "h", "i") or "/" in name:
                raise ValueError
        except KeyError, ValueError:
            raise ConfigError(f"{path}, line {number}: expected `file NAME seq N type b|h|i`") from None
        # History files (h) are already contained in the base.
        if kind != "h":
            place = (kind, sequence if kind == "i" else 0)
            if place in parts:
                raise ConfigError(f"{path}, line {number}: a second base file, or a repeated sequence number")
            parts[place] = path.parent / name
    if not parts:
        raise ConfigError(f"{path} lists no files")
    return [parts[place] for place in sorted(parts)]


def is_part(path: Path) -> bool:
    """Whether a file belongs to a multi-part AOF, by its name or by a manifest beside it."""
    if _PART_NAME.search(path.name):
        return True
    # On an upgrade to Redis 7 the single-file AOF becomes the base and keeps its name.
    manifest = path.with_name(path.name + MANIFEST_SUFFIX)
    return manifest.is_file() and path in read_manifest(manifest)


def is_commands(file: io.BufferedReader) -> bool:
    """Whether a file begins with a RESP command or a timestamp annotation."""
    return file.peek(4).startswith((b"*", b"#TS:"))


class CommandReader:
    """Yields the commands of one file, those of a transaction only after its EXEC. Raises DamagedFile."""

    def __init__(self, file: io.BufferedReader, name: str, offset: int = 0) -> None:
        self._file, self._name, self._offset = file, name, offset
        self.truncated_at: int | None = None
        """After the iteration: the offset of an incomplete last command or transaction."""

    def _corrupt(self, offset: int, what: str) -> DamagedFile:
        return DamagedFile(self._name, offset, f"{what}; `redis-check-aof --fix` truncates the file there")

    def _line(self) -> bytes:
        """Raises EOFError."""
        line = self._file.readline(_HEADER_BYTES_MAX)
        self._offset += len(line)
        if not line.endswith(b"\n") and len(line) < _HEADER_BYTES_MAX:
            raise EOFError
        return line

    def _number(self, line: bytes, mark: bytes) -> int:
        digits = line[1:-2]
        if line[:1] != mark or line[-2:] != b"\r\n" or not digits.isdigit():
            raise self._corrupt(self._offset - len(line), f"expected a RESP command, found {line[:20]!r}")
        return int(digits)

    def _argument(self) -> bytes:
        length = self._number(self._line(), b"$")
        if length > MOVED_RECORD_BYTES_MAX:
            raise self._corrupt(self._offset, f"an argument of {length} bytes")
        data, end = self._file.read(length), self._file.read(2)
        if len(end) < 2:
            raise EOFError
        if end != b"\r\n":
            raise self._corrupt(self._offset, "an argument does not have its stated length")
        self._offset += length + 2
        return data

    def __iter__(self) -> Iterator[Command]:
        transaction: list[Command] | None = None
        start = self._offset
        try:
            while transaction is not None or self._file.peek(1):
                if transaction is None:
                    start = self._offset
                line = self._line()
                if line.startswith(b"#"):
                    continue
                command = [self._argument() for _ in range(self._number(line, b"*"))]
                if not command:
                    raise self._corrupt(start, "an empty command")
                command[0] = command[0].upper()
                if command[0] == b"MULTI":
                    transaction = transaction or []
                elif command[0] in (b"EXEC", b"DISCARD"):
                    yield from (transaction or ()) if command[0] == b"EXEC" else ()
                    transaction = None
                elif transaction is None:
                    yield command
                elif self._offset - start > AOF_TRANSACTION_BYTES_MAX:
                    what = f"a transaction of more than {AOF_TRANSACTION_BYTES_MAX} bytes"
                    raise DamagedFile(self._name, start, what)
                else:
                    transaction.append(command)
        except EOFError:
            self.truncated_at = start
