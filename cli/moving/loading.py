"""Records into an instance, in batches."""

import contextlib
import itertools
import time
from collections import Counter
from dataclasses import dataclass, field
from typing import Any

from shmcache._engine import MAX_KEY_BYTES, MAX_VALUE_BYTES, read_dump
from shmcache.errors import BAD_PAYLOAD, LIBRARY_EXISTS, ResponseError, ShmcacheError, Unavailable
from shmcache.limits import IMPORT_BATCH_BYTES, IMPORT_BATCH_COMMANDS, IMPORT_NAMED_KEYS_MAX

from .arrival import Arrivals, TargetState
from .records import COLLECTIONS, LIBRARY, Record, has_field_ttls

_KNOWN = COLLECTIONS | {"string", LIBRARY}
EVICTED = "evicted"
_LOST = "lost in a restart of the instance"
_UNCHECKED = "possibly evicted or lost (written before --resume)"
_NEVER = 1 << 63


class ImportFailed(ShmcacheError):
    """The instance did not take a record; names the place that it came from."""


class ImportInterrupted(Unavailable):
    """The instance does not answer any more; names the place up to which it has everything."""


@dataclass(slots=True)
class Counts:
    """What became of the records."""

    written: int = 0
    kept: int = 0
    """There already, and left as they were."""
    expired: int = 0
    other: Counter[str] = field(default_factory=Counter)
    """Type, or reason -> how many: values that cannot be stored."""

    def to_json(self) -> dict[str, Any]:
        return {"written": self.written, "kept": self.kept, "expired": self.expired, "other_types": dict(self.other)}

    @classmethod
    def from_json(cls, data: dict[str, Any]) -> "Counts":
        """As `to_json` gave it, or an empty dict."""
        numbers = {name: int(data.get(name, 0)) for name in ("written", "kept", "expired")}
        return cls(**numbers, other=Counter({str(kind): int(count) for kind, count in data.get("other_types", {}).items()}))

    def text(self) -> str:
        """One line for people."""
        words = [f"{self.written:,} keys written"]
        words += [f"{self.kept:,} already existed and were kept"] if self.kept else []
        words += [f"{self.expired:,} had expired"] if self.expired else []
        kinds = ", ".join(f"{count:,} {kind}" for kind, count in sorted(self.other.items()))
        words += [f"NOT copied: {kinds}"] if kinds else []
        return "; ".join(words)


def _expiry_ms(record: Record) -> int:
    """When a record's data is gone: a hash also ends with its last field."""
    expires_ms = record.expires_ms or _NEVER
    if record.type == "hash" and record.value and has_field_ttls(record.value):
        last_ms = max((ttl[0] if ttl else _NEVER for _, _, *ttl in read_dump(record.value)[1]), default=_NEVER)
        return min(expires_ms, last_ms)
    return expires_ms


def _now_ms() -> int:
    return time.time_ns() // 1_000_000


@dataclass(slots=True)
class _Key:
    """The latest key, of which more pages may follow."""

    first: Record
    is_skipped: bool = False
    has_pages: bool = False
    expiry_ms: int = 0
    """Of the pages that are written; 0 before the first one is."""


class Loader:
    """Collects records and writes them when there are enough. A context manager; call `finish` at the end."""

    def __init__(self, client: Any, *, keep: bool, timeout: float) -> None:
        """`keep`: keys that are there already stay."""
        self._client, self._keep, self._timeout = client, keep, timeout
        self._batch: list[tuple[str, Record]] = []
        self._bytes = 0
        self.counts = Counts()
        self.named: list[tuple[bytes, str]] = []
        """The first keys that did not arrive, each with the reason."""
        self._current: _Key | None = None
        self._last_written = "nothing"
        self._arrivals = Arrivals(client, timeout)
        self._earlier = 0
        """Keys of the runs before --resume, which cannot be looked up."""

    def __enter__(self) -> "Loader":
        with contextlib.ExitStack() as failed:
            failed.callback(self._arrivals.close)
            self.target = self._arrivals.target_state()
            """As it was when the import began."""
            failed.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._arrivals.close()
        current = self._current
        if current is not None and current.has_pages and not current.is_skipped:
            # The import stopped within a collection. A later run with --keep would take the part for the whole.
            with contextlib.suppress(ShmcacheError):
                self._client.delete(current.first.key)
                self.counts.written -= 1

    def resume(self, counts: Counts, target: TargetState) -> None:
        """Continue the counts of an interrupted import."""
        self.counts, self.target, self._earlier = counts, target, counts.written + counts.kept

    def add(self, place: str, record: Record) -> None:
        """`place`: what an error names, as `line 7`. Raises ImportFailed, ImportInterrupted."""
        if record.append and self._current is not None and record.key == self._current.first.key:
            self._add_page(place, record, self._current)
            return
        self._end_key()
        self._current = _Key(record)
        if 0 < record.expires_ms <= _now_ms():
            self.counts.expired += 1
            self._current.is_skipped = True
        elif record.value is None or record.type not in _KNOWN:
            self._refuse(record, record.type)
        elif len(record.key) > MAX_KEY_BYTES or len(record.value) > MAX_VALUE_BYTES:
            self._refuse(record, f"{record.type} over the limits")
        else:
            size = len(record.key) + len(record.value)
            if self._batch and self._bytes + size > IMPORT_BATCH_BYTES:
                self.flush()
            self._batch.append((place, record))
            self._bytes += size
            if len(self._batch) >= IMPORT_BATCH_COMMANDS:
                self.flush()

    def _add_page(self, place: str, record: Record, current: _Key) -> None:
        # Whether the first page was taken has to be known.
        self.flush()
        if current.is_skipped:
            return
        current.has_pages = True
        if record.value is None or len(record.value) > MAX_VALUE_BYTES:
            reason: str | None = f"{record.type} over the limits"
        else:
            record = record._replace(expires_ms=current.first.expires_ms)
            existed, result = self._execute(place, place, [("EXISTS", record.key), self._command(record)])
            reason = self._failure(place, record, result)
            # RESTORE ... APPEND creates a missing key, which then lacks the earlier pages.
            if reason is None and not existed and current.expiry_ms > _now_ms():
                reason = EVICTED if self._arrivals.target_state().process_id == self.target.process_id else _LOST
        if reason is None:
            current.expiry_ms = max(current.expiry_ms, _expiry_ms(record))
            return
        self._client.delete(record.key)
        self.counts.written -= 1
        self._refuse(current.first, reason)

    def _refuse(self, record: Record, reason: str) -> None:
        self._count_missing(record.key, reason)
        if self._current is not None and self._current.first is record:
            self._current.is_skipped = True

    def _count_missing(self, key: bytes, reason: str) -> None:
        self.counts.other[reason] += 1
        if key and len(self.named) < IMPORT_NAMED_KEYS_MAX:
            self.named.append((key, reason))

    def _command(self, record: Record) -> tuple[Any, ...]:
        if record.type == LIBRARY:
            return ("FUNCTION", "LOAD", *(() if self._keep else ("REPLACE",)), record.value)
        if record.type == "string":
            deadline = ("PXAT", record.expires_ms) if record.expires_ms else ()
            return ("SET", record.key, record.value, *deadline, *(("NX",) if self._keep else ()))
        mode = ("APPEND",) if record.append else () if self._keep else ("REPLACE",)
        return ("RESTORE", record.key, record.expires_ms, record.value, "ABSTTL", *mode)

    def _execute(self, first: str, last: str, commands: list[tuple[Any, ...]]) -> list[Any]:
        pipeline = self._client.pipeline(transaction=False)
        for command in commands:
            pipeline.execute_command(*command)
        try:
            return list(pipeline.execute(raise_on_error=False, timeout=self._timeout))
        except ResponseError as error:
            raise ImportFailed(f"{first} to {last}: {error}") from None
        except ShmcacheError as error:
            raise ImportInterrupted(f"written up to {self._last_written}, then: {error}") from error

    def flush(self) -> None:
        """Write what was collected. Raises ImportFailed, ImportInterrupted."""
        batch, self._batch, self._bytes = self._batch, [], 0
        if not batch:
            return
        results = self._execute(batch[0][0], batch[-1][0], [self._command(record) for _, record in batch])
        for (place, record), result in zip(batch, results, strict=True):
            self._note(place, record, result)
        self._last_written = batch[-1][0]

    def checkpoint(self) -> None:
        """`flush`, when the latest key is known to be complete."""
        self.flush()
        self._end_key()

    def _failure(self, place: str, record: Record, result: Any) -> str | None:
        """Why the instance cannot store a record; None if it did. Raises if the import cannot continue."""
        if not isinstance(result, Exception):
            return None
        where = f"{place}, key {record.key[:80]!r}"
        if self._client._sets and record.type != LIBRARY:
            where += f" of set {self._client._sets.of_key(record.key)}"
        if not isinstance(result, ResponseError):
            raise ImportInterrupted(f"{where}: {result}")
        if result.code == "LIMIT":
            return f"{record.type} over the limits"
        if record.type == LIBRARY or result.reason == BAD_PAYLOAD:
            return f"{record.type} that was rejected ({result})"
        raise ImportFailed(f"{where}: {result}")

    def _note(self, place: str, record: Record, result: Any) -> None:
        """What became of a record."""
        is_kept = result is None or (isinstance(result, ResponseError) and _is_taken(result))
        if not is_kept and (reason := self._failure(place, record, result)) is not None:
            self._refuse(record, reason)
            return
        self.counts.kept += is_kept
        if record.type == LIBRARY:
            return
        self.counts.written += not is_kept
        expiry_ms = _expiry_ms(record)
        if self._current is not None and self._current.first is record:
            self._current.is_skipped, self._current.expiry_ms = is_kept, expiry_ms
            if not is_kept:
                return
        self._arrivals.add(record.key, expiry_ms, is_kept)

    def _end_key(self) -> None:
        """The latest key has no further pages."""
        current, self._current = self._current, None
        if current is not None and current.expiry_ms and not current.is_skipped:
            self._arrivals.add(current.first.key, current.expiry_ms, False)

    def finish(self) -> None:
        """Write the rest, and count the keys that the instance has lost since they were written."""
        self.checkpoint()
        now = self._arrivals.target_state()
        if now == self.target:
            return
        has_restarted = now.process_id != self.target.process_id or now.evicted_keys < self.target.evicted_keys
        # Keys that are missing beyond the evictions were deleted by other clients.
        unexplained = _NEVER - 1 if has_restarted else now.evicted_keys - self.target.evicted_keys
        for key, was_kept in itertools.islice(self._arrivals.missing(), unexplained):
            self.counts.kept -= was_kept
            self.counts.written -= not was_kept
            self._count_missing(key, _LOST if has_restarted else EVICTED)
            unexplained -= 1
        if unchecked := min(self._earlier, unexplained):
            self.counts.other[_UNCHECKED] += unchecked


def _is_taken(error: ResponseError) -> bool:
    """Whether the key or library exists. A function name that another library uses is a failure."""
    return error.code == "BUSYKEY" or error.reason == LIBRARY_EXISTS
