"""A running Redis into an instance: page by page, and so that an interrupted copy can be gone on with.

A page is what one SCAN gives. When all of a page is written, its successor's cursor is the state; it is noted in a small file. Cursors mean something
to one process of Redis only: after a restart of Redis a copy begins anew.
"""

import json
import re
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from shmcache._engine import CommandError, make_dump
from shmcache.errors import ConfigError
from shmcache.limits import IMPORT_BATCH_BYTES, IMPORT_STATE_S, REDIS_DATABASES_MAX
from shmcache.protocol.files import replacing

from .arrival import TargetState
from .loading import Counts, Loader
from .records import COLLECTIONS, LIBRARY, Record, grouped, moved
from .redis_node import LENGTH_COMMANDS, Address, redis
from .redis_sentinel import refuse_sentinel

if TYPE_CHECKING:
    from .redis_cluster import RedisCluster

_VERSION: Final = 1
_STATE_BYTES_MAX: Final = 1 << 16
_RETRIES: Final = 3
_PROBED_TOGETHER: Final = 16
_NO_SUCH_COMMAND: Final = re.compile(r"unknown|unsupported|not (supported|implemented|available)|invalid command", re.IGNORECASE)
_KINDS: Final = COLLECTIONS | {"string"}
_HASH_TEMPLATE_TYPES: Final = (29, 31)
"""The first byte of DUMP for a hash that shares its field names, since Redis 8.10."""
_GUESSED_ELEMENT_BYTES: Final = 256
_GUESSED_BYTES_MIN: Final = IMPORT_BATCH_BYTES // 64
"""A few elements can be large, so a batch has at most 64 values of unknown size."""


@dataclass(slots=True)
class State:
    """How far a copy has come. What it is a copy of must be the same when it is gone on with."""

    source: str
    target: str
    match: str
    run_id: str = ""
    """Of the Redis process whose cursor it is."""
    database: int = 0
    cursor: int = 0
    seen: int = 0
    counts: dict[str, Any] = field(default_factory=dict)

    def save(self, path: Path) -> None:
        """Whole or not at all."""
        with replacing(path, temporary=f"{path.name}.new") as file:
            file.write(json.dumps({"version": _VERSION} | asdict(self)).encode())

    def go_on(self, path: Path) -> None:
        """Take up what was noted. Raises ConfigError."""
        try:
            with path.open() as file:
                found = json.loads(file.read(_STATE_BYTES_MAX))
            if found.pop("version") != _VERSION:
                raise ConfigError(f"{path}: another release wrote this state file; remove it and restart the import")
            noted = State(**found)
            Counts.from_json(noted.counts)
            _ = noted.target_state
        except FileNotFoundError:
            raise ConfigError(f"nothing to resume: {path} does not exist") from None
        except (ValueError, KeyError, TypeError, AttributeError):
            raise ConfigError(f"{path} is not an import state file") from None
        # Earlier releases wrote an IPv6 address without brackets.
        if noted.source == self.source.replace("[", "").replace("]", ""):
            noted.source = self.source
        for name in ("source", "target", "match"):
            if getattr(noted, name) != getattr(self, name):
                raise ConfigError(f"{path} belongs to an import with {name} {getattr(noted, name)!r}, not {getattr(self, name)!r}")
        self.run_id, self.database, self.cursor, self.seen, self.counts = noted.run_id, noted.database, noted.cursor, noted.seen, noted.counts

    @property
    def target_state(self) -> TargetState | None:
        """When the import began. It is kept among the counts, where earlier releases ignore it."""
        return TargetState(*map(int, self.counts["target"])) if "target" in self.counts else None

    @property
    def is_begun(self) -> bool:
        return bool(self.database or self.cursor)


def _answers(client: Any, commands: list[tuple[Any, ...]]) -> list[Any]:
    """The replies of a pipeline, with error replies as exception objects."""
    pipeline = client.pipeline(transaction=False)
    for command in commands:
        pipeline.execute_command(*command)
    return list(pipeline.execute(raise_on_error=False))


def _is_denied(answer: Any) -> bool:
    return isinstance(answer, redis.exceptions.NoPermissionError)


class RedisSource:
    """A Redis: the database that its URL names, else all. Raises ConfigError, NotAuthorized, Unavailable, ImportFailed."""

    def __init__(self, address: Address) -> None:
        self._address, self._asking = address, address.asking
        self._redis = self._client()
        self._chosen, self.shown = address.database, address.shown
        self.run_id, self.keys = "", 0
        self.databases = [0]
        """Those to copy."""
        self._database = 0
        """That of the keys that are read, here."""
        self.unreadable: Counter[str] = Counter()
        """Reason -> count, of what the user may not even list."""
        self.warnings: list[str] = []
        self.is_cluster = False

    def _client(self, **options: Any) -> Any:
        pool = self._address.pool(retry=redis.retry.Retry(redis.backoff.ExponentialBackoff(cap=1, base=0.1), _RETRIES), **options)
        client = redis.Redis(connection_pool=pool)
        client.auto_close_connection_pool = True
        return client

    def open(self) -> None:
        """Connect, and learn what there is."""
        with self._asking():
            try:
                info = self._redis.info()
            except redis.ResponseError:
                # INFO is @dangerous. Without its run_id a cursor cannot be resumed.
                info = {}
            refuse_sentinel(self._address, info)
            self.run_id = str(info.get("run_id", ""))
            if info.get("master_link_status") == "down":
                self.warnings.append(f"{self.shown} is a replica without a link to its primary: its data may be outdated")
            is_cluster = bool(info.get("cluster_enabled"))
            if self._chosen is None:
                is_cluster |= self._find_databases(info)
            else:
                self.keys = int(self._redis.dbsize())
        self.is_cluster = is_cluster or (not info and self._has_slots())

    def _has_slots(self) -> bool:
        found = self.call("CLUSTER", "SLOTS")
        return isinstance(found, list) and bool(found)

    def call(self, *words: str) -> Any:
        """The raw reply; an error reply is returned."""
        with self._asking():
            return _answers(self._redis, [words])[0]

    def sibling(self, host: str, port: int) -> "RedisSource":
        """Another node of its cluster, with the same credentials and options. An empty `host` is this one's."""
        return RedisSource(self._address.sibling(host, port))

    def finish(self) -> None:
        """Called after the last page."""

    def _probe(self) -> Iterator[tuple[int, Any, Any]]:
        """Database numbers with the replies to SELECT and DBSIZE, up to the first number that does not exist."""
        with self._client() as probe:
            yield 0, True, _answers(probe, [("DBSIZE",)])[0]
            for first in range(1, REDIS_DATABASES_MAX, _PROBED_TOGETHER):
                numbers = range(first, first + _PROBED_TOGETHER)
                answers = _answers(probe, [command for number in numbers for command in (("SELECT", number), ("DBSIZE",))])
                for number, selected, size in zip(numbers, answers[::2], answers[1::2], strict=True):
                    yield number, selected, size
                    if isinstance(selected, Exception) and not _is_denied(selected):
                        return
                if all(map(_is_denied, answers[::2])):
                    return

    def _find_databases(self, info: dict[str, Any]) -> bool:
        """Probe for the databases with keys, since INFO may be refused. True if SELECT shows a cluster node."""
        listed = {int(name[2:]): int(about["keys"]) for name, about in info.items() if name[:2] == "db" and name[2:].isdecimal()}
        sizes: dict[int, int] = {}
        is_cluster = has_denied = False
        for number, selected, size in self._probe():
            if not isinstance(selected, Exception):
                # Without DBSIZE only a SCAN can tell.
                sizes[number] = listed.get(number, 1) if isinstance(size, Exception) else int(size)
            has_denied |= _is_denied(selected)
            is_cluster |= "cluster mode" in str(selected)
        self.databases, self.keys = [0, *(number for number, size in sizes.items() if number and size)], sum(sizes.values())
        for number in listed.keys() - sizes.keys():
            self.unreadable[f"keys of database {number} (SELECT is refused)"] = listed[number]
        if has_denied and not info:
            self.unreadable["list of databases (INFO and SELECT are refused; name one database in the address)"] = 1
        return is_cluster

    def enter(self, database: int) -> None:
        """Read a database from now on: its keys go into that of the same number. (What the URL names goes into database 0.)"""
        if database != self._database:
            self._redis.close()
            self._redis = self._client(db=database)
            self._database = database

    def libraries(self) -> Iterator[Record]:
        """Of functions, where there are some: a Redis before 7.0 knows none."""
        with self._asking():
            (found,) = _answers(self._redis, [("FUNCTION", "LIST", "WITHCODE")])
        if isinstance(found, Exception):
            if _is_denied(found):
                yield Record(b"", "function libraries (FUNCTION LIST is not allowed)", None, 0)
            elif not _NO_SUCH_COMMAND.search(str(found)):
                yield Record(b"", f"function libraries (FUNCTION LIST: {found})", None, 0)
            return
        for library in found:
            about = library if isinstance(library, dict) else dict(zip(library[::2], library[1::2], strict=True))
            yield Record(about[b"library_name"], LIBRARY, about[b"library_code"], 0)

    def scan(self, cursor: int, match: str, count: int) -> tuple[int, list[bytes]]:
        """The next cursor, 0 at the end, and keys."""
        with self._asking():
            found, keys = self._redis.scan(cursor, match=match or None, count=count)
            return int(found), list(keys)

    def records(self, keys: list[bytes]) -> Iterator[Record]:
        """Those that are still there. How large the values are is asked before the values are, so that an answer is not much larger than a batch."""
        answers = self._ask((("TYPE", key), ("MEMORY", "USAGE", key)) for key in keys)
        kinds: dict[bytes, str] = {}
        sizes: dict[bytes, int] = {}
        for key, (kind, length) in zip(keys, answers, strict=True):
            if _is_denied(kind):
                yield Record(key, "key that the Redis user may not read", None, 0)
                continue
            if isinstance(kind, Exception):
                with self._asking():
                    raise kind
            name = (kind if isinstance(kind, str) else kind.decode("utf-8", "replace")).lower()
            if name not in _KINDS:
                if name != "none":
                    yield from moved(self._database, key, name, None, 0)
                continue
            kinds[key] = name
            if isinstance(length, int):
                sizes[key] = length
        sizes.update(self._guessed_sizes({key: kind for key, kind in kinds.items() if key not in sizes}))
        for group in grouped(sizes.items(), IMPORT_BATCH_BYTES):
            yield from self._values([(key, kinds[key]) for key in group])

    def _guessed_sizes(self, kinds: dict[bytes, str]) -> Iterator[tuple[bytes, int]]:
        """From the lengths: Redis has MEMORY USAGE only since 4.0, and providers and ACLs may refuse it."""
        commands = [(LENGTH_COMMANDS[kind.encode()].decode(), key) for key, kind in kinds.items()]
        with self._asking():
            lengths = _answers(self._redis, commands)
        for (key, kind), length in zip(kinds.items(), lengths, strict=True):
            if not isinstance(length, int):
                yield key, _GUESSED_BYTES_MIN
            elif kind == "string":
                yield key, length
            else:
                yield key, max(length * _GUESSED_ELEMENT_BYTES, _GUESSED_BYTES_MIN)

    def _ask(self, questions: Iterable[tuple[tuple[Any, ...], tuple[Any, ...]]]) -> list[tuple[Any, Any]]:
        """Two answers, or errors, for each pair of commands."""
        with self._asking():
            answers = _answers(self._redis, [command for pair in questions for command in pair])
        return list(zip(answers[::2], answers[1::2], strict=True))

    def _values(self, keys: list[tuple[bytes, str]]) -> Iterator[Record]:
        """Collections as DUMP gives them: whatever is written meanwhile, they are as they were at one moment, with all that belongs to them."""
        # From before the question: a copy may expire a moment too early, never too late.
        now_ms = time.time_ns() // 1_000_000
        answers = self._ask((("GET" if kind == "string" else "DUMP", key), ("PTTL", key)) for key, kind in keys)
        for (key, kind), (value, left_ms) in zip(keys, answers, strict=True):
            if isinstance(value, redis.ResponseError):
                if str(value).startswith("WRONGTYPE"):
                    yield from self.records([key])
                    continue
                if kind == "string" and _is_denied(value):
                    yield Record(key, "key that the Redis user may not read", None, 0)
                    continue
                if kind != "string":
                    # Not every server that speaks as Redis does has it, or allows it.
                    yield Record(key, f"{kind} (DUMP is refused: {value})", None, 0)
                    continue
            for answer in (value, left_ms):
                if isinstance(answer, Exception):
                    with self._asking():
                        raise answer
            if value is None or left_ms == -2:
                continue
            expires_ms = now_ms + left_ms if left_ms >= 0 else 0
            if kind == "hash" and value[0] in _HASH_TEMPLATE_TYPES:
                yield from self._fields(key, expires_ms)
                continue
            try:
                yield from moved(self._database, key, kind, value, expires_ms)
            except CommandError as error:
                yield Record(key, f"{kind} that cannot be read ({error})", None, 0)

    def _fields(self, key: bytes, expires_ms: int) -> Iterator[Record]:
        """A hash without field TTLs, in an encoding that the engine does not read."""
        with self._asking():
            (fields,) = _answers(self._redis, [("HGETALL", key)])
        if isinstance(fields, Exception):
            yield Record(key, f"hash (HGETALL is refused: {fields})", None, 0)
        elif fields:
            yield from moved(self._database, key, "hash", make_dump("hash", [*map(list, fields.items())]), expires_ms)

    def close(self) -> None:
        self._redis.close()


def copy(
    source: "RedisSource | RedisCluster",
    loader: Loader,
    state: State,
    path: Path,
    progress: Callable[[float], None],
    say: Callable[[str], None],
    *,
    page: int,
    rate: int,
) -> None:
    """Copy what is left. `state` is noted in `path` however this ends; at the end of the copy the file goes. `rate`: keys/s, 0: any."""
    target = state.target_state or loader.target
    is_other_source = not source.run_id or source.run_id != state.run_id
    if state.is_begun and (is_other_source or target.process_id != loader.target.process_id):
        # A restarted instance may have lost what was copied.
        say(f"{source.shown if is_other_source else state.target} may have restarted since the import began: starting over")
        state.database, state.cursor, state.seen, state.counts = 0, 0, 0, {}
    state.run_id = source.run_id
    if state.is_begun:
        loader.resume(Counts.from_json(state.counts), target)
    began, seen_before, noted = time.monotonic(), state.seen, 0.0
    try:
        if not state.is_begun and not state.match:
            for record in source.libraries():
                loader.add("a function library", record)
        for database in source.databases:
            if database < state.database:
                continue
            source.enter(database)
            state.database = database
            while True:
                cursor, keys = source.scan(state.cursor, state.match, page)
                if rate:
                    time.sleep(max(0.0, began + (state.seen + len(keys) - seen_before) / rate - time.monotonic()))
                for record in source.records(keys):
                    loader.add(f"after {state.seen} keys", record)
                loader.checkpoint()
                state.counts = loader.counts.to_json() | {"target": loader.target}
                state.seen += len(keys)
                state.cursor = cursor
                progress(state.seen)
                if not cursor:
                    break
                if time.monotonic() - noted >= IMPORT_STATE_S:
                    state.save(path)
                    noted = time.monotonic()
    except BaseException:
        if state.is_begun:
            state.save(path)
        raise
    path.unlink(missing_ok=True)
    loader.finish()
    source.finish()
    loader.counts.other += source.unreadable
