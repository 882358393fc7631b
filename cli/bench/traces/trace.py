"""Recorded cache traces: one key id per request, in order, with an optional size column.

Text (`id` or `id size` per line; blanks, tabs, one comma or one semicolon between; `#` begins a comment line; with a header, columns are read by name)
or `.npy` (one dimension of ids, or two columns). Each may be compressed. Ids of text traces may be any words, in quotes too; they are numbered in the order
of their first appearance.
"""

import csv
import io
import itertools
import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import numpy as np

from shmcache._engine import MAX_VALUE_BYTES
from shmcache.errors import ConfigError
from shmcache.protocol.files import decode_text

from ...common.files import UNREADABLE, opened
from .trace_columns import Columns, is_totals_row, named_columns, names_both, names_key

_ARRAY: Final = b"\x93NUMPY"
_LOOKED_AT: Final = 100
"""Lines by which it is told what stands between the columns."""
_TITLE_LINES_MAX: Final = 10
_END: Final[tuple[int, list[bytes]]] = (0, [])
_GROUPED: Final = re.compile(rb"\s\d{1,3},\d{3}$")
"""A size whose thousands are set apart, behind a blank."""
_EXACT: Final = re.compile(rb"(\d+)\.0{1,2}|\d+(\.\d+)?[eE]\+?\d{1,2}")
"""Whole numbers as spreadsheets write them. `1.000` is one thousand elsewhere."""
_NO_NUMBERS: Final = frozenset((b"nan", b"inf", b"infinity", b"null", b"none", b"n/a", b"na"))
_CELL_ERRORS: Final = frozenset((b"#DIV/0!", b"#N/A", b"#REF!", b"#VALUE!", b"#NAME?", b"#NUM!", b"#NULL!"))


@dataclass(frozen=True, slots=True)
class Trace:
    """Requests in order: `ids` (uint64) and, if the trace tells them, the values' sizes in bytes."""

    ids: np.ndarray
    sizes: np.ndarray | None

    @property
    def unique(self) -> int:
        return int(np.unique(self.ids).size)

    def head(self, requests: int | None) -> "Trace":
        """The first requests; all for None."""
        return Trace(self.ids[:requests], None if self.sizes is None else self.sizes[:requests])

    def footprint_bytes(self, value_bytes: int) -> int:
        """Bytes of values if every key were kept once, each with its first size."""
        if self.sizes is None:
            return self.unique * value_bytes
        _, first = np.unique(self.ids, return_index=True)
        return int(self.sizes[first].sum())


def read(path: Path) -> Trace:
    """Load a trace. Raises ConfigError that names the file and the line, OSError."""
    try:
        with opened(str(path)) as (stream, _, _):
            if stream.peek(len(_ARRAY)).startswith(_ARRAY):
                # np.load seeks.
                return _from_array(np.load(io.BytesIO(stream.read()), allow_pickle=False), path)
            return _from_text(stream, path)
    except (*UNREADABLE, ValueError) as error:
        raise ConfigError(f"{path}: cannot be read as a trace: {error}") from error


def _from_array(array: np.ndarray, path: Path) -> Trace:
    if array.ndim not in (1, 2) or (array.ndim == 2 and array.shape[1] not in (1, 2)):
        raise ConfigError(f"{path}: an array of ids or of (id, size) rows is expected, not of shape {array.shape}")
    if not np.issubdtype(array.dtype, np.integer):
        raise ConfigError(f"{path}: integers are expected, not {array.dtype}")
    columns = array.reshape(len(array), -1)
    if columns.size and int(columns.min()) < 0:
        row = int(np.argwhere((columns < 0).any(axis=1))[0, 0])
        raise ConfigError(f"{path}: row {row + 1}: negative number")
    sizes = columns[:, 1].astype(np.int64) if columns.shape[1] == 2 else None
    return _checked(Trace(columns[:, 0].astype(np.uint64), sizes), path)


def _separator(lines: list[bytes]) -> bytes:
    """What stands between id and size in all of these lines; nothing: blanks, or there are no sizes. An id may have such characters, too."""
    for mark in (b";", b"\t", b","):
        sizes = [line.rstrip(mark + b" ").rpartition(mark) for line in lines]
        if all(found for _, found, _ in sizes) and any(size.strip(b' "')[:1].isdigit() for _, _, size in sizes):
            return b"" if mark == b"," and all(map(_GROUPED.search, lines)) else mark
    return b""


def _is_comment(line: bytes) -> bool:
    return line.startswith((b"#", b"```", b"sep=")) and line.partition(b";")[0].partition(b",")[0].strip() not in _CELL_ERRORS


def _header(lines: list[tuple[int, bytes]]) -> tuple[int, bytes] | None:
    """The line number of a header with known names, and its separator. Lines above it are titles."""
    for at, (number, line) in enumerate(lines[:_TITLE_LINES_MAX]):
        for mark in (b";", b"\t", b",", b"|", b""):
            cells = line.split(mark or None)
            if len(cells) > 1 and (names_both(cells) or (not at and mark and names_key(cells))):
                # The rows may be separated differently.
                rows = [row for _, row in lines[at + 1 :]]
                return number, mark if mark and any(mark in row for row in rows) else _separator(rows)
    return None


def _rows(stream: io.BufferedIOBase, path: Path) -> Iterator[tuple[int, list[bytes]]]:
    """Numbers and words of the lines that have some."""
    # Also those that end as on an old Macintosh.
    lines = enumerate((line for block in stream for line in block.splitlines()), 1)
    begin = list(itertools.islice(lines, _LOOKED_AT))
    # Key ids are only compared, so they may be any bytes. UTF-16 is refused.
    decode_text(b"\n".join(line for _, line in begin), path, "replace")
    written = [(number, line.strip(b" ")) for number, line in begin if line.strip(b"; \t,") and not _is_comment(line)]
    # The first may have unknown names of columns.
    first, mark = _header(written) or (1, _separator([line.strip() for _, line in written[1:] or written]))
    for number, line in itertools.chain(begin, lines):
        if number < first or _is_comment(line):
            continue
        if b'"' in line:
            if line.count(b'"') % 2:
                raise ConfigError(f"{path}: line {number}: a quotation mark is not closed on its line")
            reader = csv.reader([line.decode("latin-1").strip(" " if mark else None)], delimiter=mark.decode() or " ", skipinitialspace=True)
            words = [word.strip().encode("latin-1") for word in next(reader)]
        elif mark:
            words = [word.strip() for word in line.split(mark)]
        else:
            words = line.replace(b",", b" ").split()
        while words and not words[-1]:
            words.pop()
        if words:
            yield number, words


def _size_of(word: bytes, path: Path, line: int) -> int:
    exact = _EXACT.fullmatch(word)
    size = int(word) if word.isdigit() and len(word) < 19 else float(word) if exact else -1
    if size != int(size) or size < 0:
        what = word[:40].decode("utf-8", "replace")
        raise ConfigError(f"{path}: line {line}: size is not a number of bytes: {what!r} (digits only, nothing between thousands)")
    if size > MAX_VALUE_BYTES:
        raise ConfigError(f"{path}: line {line}: a value has at most {MAX_VALUE_BYTES} bytes, not {word[:40].decode()}")
    return int(size)


def _from_text(stream: io.BufferedIOBase, path: Path) -> Trace:
    numbers: dict[bytes, int] = {}
    ids: list[int] = []
    sizes: list[int] = []
    rows = _rows(stream, path)
    begin = list(itertools.islice(rows, 2))
    if not begin:
        raise ConfigError(f"{path}: the trace has no requests")
    first_line, first = begin[0]
    named = named_columns(first, begin[1][1] if len(begin) > 1 else [], f"{path}: line {first_line}")
    if named is None and len(first) > 2:
        raise ConfigError(
            f"{path}: line {first_line}: one key id and an optional size expected, {len(first)} columns found: "
            "name the columns `key` and `size` in a header"
        )
    columns = at_id, at_size = named or Columns(0, 1 if len(first) == 2 else None)
    # Cells at the end of a row may be empty.
    least = max(at_id, at_size or 0) + 1
    for (line_number, words), following in itertools.pairwise(itertools.chain(begin[1:] if named else begin, rows, [_END])):
        if following is _END and ids and (len(words) <= at_id or words[at_id] not in numbers) and is_totals_row(words, columns, sizes):
            break
        if named and len(first) > 1 and words == first:
            # The header again: files were concatenated.
            continue
        if not least <= len(words) <= len(first):
            raise ConfigError(f"{path}: line {line_number}: {len(words)} column(s) found, {len(first)} in line {first_line}")
        if not words[at_id]:
            raise ConfigError(f"{path}: line {line_number}: the key is empty")
        ids.append(numbers.setdefault(words[at_id], len(numbers)))
        if at_size is not None:
            size = words[at_size]
            sizes.append(int(size) if size.isdigit() and len(size) < 9 else _size_of(size, path, line_number))
    if len(first) == 1 and len(numbers) > 2:
        ids = _without_name(ids, numbers, path)
    return _checked(Trace(np.array(ids, np.uint64), None if at_size is None else np.array(sizes, np.int64)), path)


def _without_name(ids: list[int], numbers: dict[bytes, int], path: Path) -> list[int]:
    """Of a column of numbers: without what it is called. Raises ConfigError for a cell that had no number."""
    odd = list(itertools.islice((word for word in numbers if not word.isdigit()), 2))
    if len(odd) != 1:
        return ids
    text = odd[0].decode("utf-8", "replace")
    if odd[0].lower() in _NO_NUMBERS or odd[0] in _CELL_ERRORS:
        raise ConfigError(f"{path}: all keys are numbers but {text!r}")
    if numbers[odd[0]] == 0 and ids.count(0) == 1 and text.replace("_", "").replace(" ", "").isalpha():
        return [number - 1 for number in ids[1:]]
    return ids


def _checked(trace: Trace, path: Path) -> Trace:
    if not trace.ids.size:
        raise ConfigError(f"{path}: the trace has no requests")
    return trace


def share(trace: Trace, client: int, clients: int, chunk: int = 64) -> Trace:
    """The requests of one of several clients: chunks in turn, so that all walk through the trace together."""
    mine = (np.arange(len(trace.ids)) // chunk) % clients == client
    return Trace(trace.ids[mine], None if trace.sizes is None else trace.sizes[mine])
