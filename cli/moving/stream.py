"""The stream of an export: a header, one record for each key, an end; as JSON lines or msgpack. docs/operations/import-export.md tells it in prose.

Whether a stream is JSON or msgpack is found in its first byte when it is read.
"""

import base64
import binascii
import io
import json
from collections.abc import Iterator
from typing import Any, BinaryIO, Final

import msgpack

from shmcache._engine import EngineError, make_dump, read_dump, split_database
from shmcache.errors import ShmcacheError
from shmcache.limits import MOVED_READ_BYTES, MOVED_RECORD_BYTES_MAX

from ..common.files import UNREADABLE
from .records import COLLECTIONS, LIBRARY, Record, stored_key

VERSION: Final = 2
_VERSIONS: Final = (1, VERSION)
"""Version 1 has no databases, deadlines of fields or consumer groups."""
_MARK: Final = "shmcache_export"
_ABOUT: Final = ("last_id", "max_deleted_id", "entries_added", "groups")
"""Fields about a stream besides its entries."""


class BadStream(ShmcacheError):
    """Not a stream of records; names the line."""

    def __init__(self, name: str, line: int, what: str) -> None:
        super().__init__(f"{name}, line {line}: {what}")
        self.name, self.line, self.what = name, line, what


class StreamWriter:
    """Writes one stream. Errors are OSError."""

    def __init__(self, file: BinaryIO, encoding: str, *, about: dict[str, Any]) -> None:
        """`encoding`: json or msgpack. `about` goes into the header."""
        self._out = file
        self._is_json, self.records, self.keys = encoding == "json", 0, 0
        self._put({_MARK: VERSION, **about})

    def _put(self, item: dict[str, Any]) -> None:
        if self._is_json:
            # Text as it is, not escaped: shorter, and what people search for.
            self._out.write(json.dumps(item, ensure_ascii=False, separators=(",", ":")).encode() + b"\n")
        else:
            self._out.write(msgpack.packb(item))

    def write(self, record: Record) -> None:
        """One key, or one more page of its elements."""
        assert record.value is not None
        database, key = split_database(record.key)
        item: dict[str, Any] = {}
        self._put_bytes(item, "key", key)
        if database:
            item["db"] = database
        # A collection may be something else by now: the payload knows.
        item["type"], value, about = read_dump(record.value) if record.type in COLLECTIONS else (record.type, record.value, None)
        if isinstance(value, bytes):
            self._put_bytes(item, "value", value)
        else:
            item["value"] = _texts(value) if self._is_json else value
        if about is not None and (about["entries_added"] or not record.append):
            item |= _texts(about) if self._is_json else about
        if record.append:
            item["append"] = True
        if record.expires_ms:
            item["expires_ms"] = record.expires_ms
        self._put(item)
        self.records += 1
        self.keys += not record.append and record.type != LIBRARY

    def _put_bytes(self, item: dict[str, Any], name: str, data: bytes) -> None:
        if not self._is_json:
            item[name] = data
            return
        try:
            item[name] = data.decode()
        except UnicodeDecodeError:
            item[f"{name}_b64"] = base64.b64encode(data).decode()

    def end(self) -> None:
        """By which a reader knows that nothing is missing."""
        self._put({"end": True, "records": self.records})


def read_stream(file: io.BufferedReader, name: str) -> Iterator[tuple[int, Record]]:
    """Numbers (of lines, from 1) and records. Raises BadStream, also when the stream has a header, but no end."""
    first = file.peek(1)[:1]
    # Maps of msgpack begin with a byte that no text has.
    items = _json_items(file, name) if first < b"\x80" else _msgpack_items(file, name)
    has_header = False
    line = records = 0
    try:
        for line, item in items:
            if _MARK in item:
                has_header |= _check_header(item, name, line)
            elif item.get("end") is True:
                if _whole(item.get("records")) != records:
                    raise BadStream(name, line, f"found {records} records, but the end record counts {item.get('records')}")
                has_header = False
                records = 0
            else:
                records += 1
                yield line, _record(item, name, line)
    except UNREADABLE as error:
        raise BadStream(name, line + 1, f"cannot be decompressed: {error}") from None
    if not line:
        raise BadStream(name, 1, "the input is empty")
    if has_header:
        raise BadStream(name, line + 1, f"the input is truncated after {records} records: the end record is missing")


def _check_header(item: dict[str, Any], name: str, line: int) -> bool:
    if _whole(item[_MARK]) not in _VERSIONS:
        raise BadStream(name, line, f"unsupported format version {item[_MARK]!r}; this release reads up to {VERSION}")
    return True


def _json_items(file: io.BufferedReader, name: str) -> Iterator[tuple[int, dict[str, Any]]]:
    line = 0
    while read := file.readline(MOVED_RECORD_BYTES_MAX + 1):
        line += 1
        if len(read) > MOVED_RECORD_BYTES_MAX:
            raise BadStream(name, line, f"longer than {MOVED_RECORD_BYTES_MAX} bytes")
        for item in _objects(read.strip(), name, line):
            yield line, item


def _objects(text: bytes, name: str, line: int) -> list[dict[str, Any]]:
    """Those of a line: one, or none. Also of a list, in whose lines commas follow them."""
    if text in (b"", b"[", b"]"):
        return []
    try:
        found = json.loads(text.removesuffix(b",").decode(), parse_float=_Float)
    except UnicodeDecodeError as error:
        raise BadStream(name, line, f"not JSON: byte {error.object[error.start]:#04x} is not valid UTF-8: save the file as UTF-8") from None
    except (ValueError, RecursionError) as error:
        hint = "; each record must be on one line (use jq -c)" if text.startswith(b"{") and not text.endswith(b"}") else ""
        if b"\0" in text or b"\r" in text:
            hint = "; save the file as UTF-8, with LF or CRLF line ends"
        raise BadStream(name, line, f"not JSON: {error}{hint}") from None
    items = found if isinstance(found, list) else [found]
    if not all(isinstance(item, dict) for item in items):
        raise BadStream(name, line, "not a JSON object")
    return items


def _whole(number: Any) -> int | None:
    """A whole number, however a program wrote it."""
    if isinstance(number, str):
        return int(number) if number.isascii() and number.isdigit() and len(number) < 20 else None
    if isinstance(number, float) and number.is_integer():
        return int(number)
    return number if type(number) is int else None


def _msgpack_items(file: io.BufferedReader, name: str) -> Iterator[tuple[int, dict[str, Any]]]:
    unpacker = msgpack.Unpacker(max_buffer_size=MOVED_RECORD_BYTES_MAX, raw=False)
    line = fed = ended = 0
    while data := file.read1(MOVED_READ_BYTES):
        fed += len(data)
        try:
            unpacker.feed(data)
            for item in unpacker:
                line += 1
                ended = unpacker.tell()
                if not isinstance(item, dict):
                    raise BadStream(name, line, "neither JSON lines nor msgpack: not a map; if it is text, save the file as UTF-8")
                yield line, item
        except (ValueError, msgpack.UnpackException, RecursionError) as error:
            raise BadStream(name, line + 1, f"neither JSON lines nor msgpack: {error}") from None
    if ended != fed:
        raise BadStream(name, line + 1, "the input is truncated within a record")


class _Float(float):
    """A number as it was written: a value `1.10` is not 1.1."""

    def __new__(cls, text: str) -> "_Float":
        number = super().__new__(cls, text)
        number._text = text
        return number

    _text: str

    def __repr__(self) -> str:
        return self._text


def _record(item: dict[str, Any], name: str, line: int) -> Record:
    kind, expires_ms, database = item.get("type") or "string", _whole(item.get("expires_ms") or 0), _whole(item.get("db") or 0)
    if not isinstance(kind, str):
        raise BadStream(name, line, "type is not a string")
    if expires_ms is None or not 0 <= expires_ms < 1 << 63:
        raise BadStream(name, line, "expires_ms is not a number of milliseconds since 1970")
    if database is None or database < 0:
        raise BadStream(name, line, "db is not a database number")
    key = _data(item, "key", name, line)
    # Version 1 has keys of other databases as they are stored.
    stored = stored_key(database, key) if database or not split_database(key)[0] else key
    if stored is None:
        return Record(key, f"{kind} of database {database}", None, 0)
    known, append = kind.strip().lower(), bool(item.get("append"))
    if known in ("string", LIBRARY):
        return Record(stored, known, _data(item, "value", name, line), expires_ms)
    if known not in COLLECTIONS:
        return Record(stored, kind, None, expires_ms)
    page = _page(known, item.get("value"), name, line)
    about: dict[str, Any] | None = {field: _about(item[field], name, line) for field in _ABOUT if field in item} if known == "stream" else None
    try:
        return Record(stored, known, make_dump(known, page, about), expires_ms, append)
    except (EngineError, TypeError, ValueError, OverflowError) as error:
        raise BadStream(name, line, f"invalid {known} elements: {error}") from None


def _texts(part: Any) -> Any:
    """Elements for JSON: texts as they are, other bytes as {"b64": ...}."""
    if isinstance(part, bytes):
        try:
            return part.decode()
        except UnicodeDecodeError:
            return {"b64": base64.b64encode(part).decode()}
    if isinstance(part, list | tuple):
        return [_texts(item) for item in part]
    return {name: _texts(item) for name, item in part.items()} if isinstance(part, dict) else part


def _about(part: Any, name: str, line: int) -> Any:
    """What is known of a stream's groups: names may be any bytes, ids are texts."""
    if not isinstance(part, list):
        return part
    groups = []
    for group in part:
        if not isinstance(group, dict):
            raise BadStream(name, line, "a consumer group must be an object with a name")
        consumers, pending = group.get("consumers") or [], group.get("pending") or []
        try:
            groups.append(
                group
                | {
                    "name": _element(group.get("name"), name, line),
                    "consumers": [(_element(consumer, name, line), *times) for consumer, *times in consumers],
                    "pending": [(entry, _element(consumer, name, line), *rest) for entry, consumer, *rest in pending],
                }
            )
        except (TypeError, ValueError):
            raise BadStream(name, line, "a consumer must be [name, time, time], and a pending entry [id, consumer, time, count]") from None
    return groups


def _page(kind: str, value: Any, name: str, line: int) -> list[Any]:
    if not isinstance(value, list):
        raise BadStream(name, line, f"the value of a {kind} must be a list")
    if kind in ("list", "set"):
        return [_element(part, name, line) for part in value]
    if kind == "stream":
        if not all(isinstance(entry, list) and len(entry) > 2 and len(entry) % 2 for entry in value):
            raise BadStream(name, line, "the value of a stream must be a list of [id, field, value, ...]")
    elif not all(isinstance(pair, list) and (len(pair) == 2 or (len(pair) == 3 and kind == "hash")) for pair in value):
        raise BadStream(name, line, f"the value of a {kind} must be a list of pairs")
    # Behind a field and its value may stand a deadline.
    return [[*(_element(part, name, line) for part in (item if kind == "stream" else item[:2])), *(item[2:] if kind == "hash" else ())] for item in value]


def _element(part: Any, name: str, line: int) -> bytes:
    return _data({"element_b64": part.get("b64")} if isinstance(part, dict) else {"element": part}, "element", name, line)


def _data(item: dict[str, Any], field: str, name: str, line: int) -> bytes:
    data = item.get(field)
    if isinstance(data, bytes):
        return data
    if isinstance(data, int | float) and not isinstance(data, bool):
        return repr(data).encode()
    if isinstance(data, str):
        try:
            return data.encode()
        except UnicodeEncodeError:
            raise BadStream(name, line, f"{field} is not valid Unicode: give its bytes as {field}_b64") from None
    coded = item.get(f"{field}_b64")
    if not isinstance(coded, str):
        there = f"; {field} is {json.dumps(data, default=str)[:40]}" if field in item else ""
        raise BadStream(name, line, f"expected {field} (a string or a number) or {field}_b64 (base64){there}")
    try:
        return base64.b64decode(coded, validate=True)
    except (binascii.Error, ValueError):
        raise BadStream(name, line, f"{field}_b64 is not base64") from None
