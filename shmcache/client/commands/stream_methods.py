"""Commands on streams as methods, with redis-py's names, arguments and results. The keys of one command share a slot.

An entry is `(id, {field: value})`, an id text such as `"1700000000000-0"`.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Annotated, Any

from ...errors import DataError
from ..requests.arguments import Key, Value, flags
from ..requests.replies import Data, Result
from .base import Methods, Timeout

Id = int | bytes | str
Entry = tuple[Data, dict[Data, Data]]


class StreamMethods(Methods):
    """Streams. `block` is the time to wait for entries in milliseconds; 0 means no limit."""

    __slots__ = ()

    # --- entries ----------------------------------------------------------------------------------
    def xadd(
        self, name: Key, fields: Mapping[Any, Value], id: Id = "*", maxlen: int | None = None, approximate: bool = True, nomkstream: bool = False,
        minid: Id | None = None, limit: int | None = None, ref_policy: str | None = None, *, timeout: Timeout = None,
    ) -> Annotated[Result[Data], {"nomkstream": Data | None}]:  # fmt: skip
        """Append an entry and return its ID, or None if `nomkstream` prevented it.

        `maxlen`, `minid` and `ref_policy` trim as in `xtrim`. Raise DataError if `fields` is empty.
        """
        if not fields:
            raise DataError("xadd needs at least one field and value")
        trims = _trims(maxlen, minid, approximate, limit) if maxlen is not None or minid is not None else ()
        pairs = [part for pair in fields.items() for part in pair]
        return self._run(("XADD", name, *flags(nomkstream=nomkstream), *_policy(ref_policy), *trims, id, *pairs), timeout)

    def xlen(self, name: Key, *, timeout: Timeout = None) -> Result[int]:
        """Return the number of entries."""
        return self._run(("XLEN", name), timeout)

    def xrange(self, name: Key, min: Id = "-", max: Id = "+", count: int | None = None, *, timeout: Timeout = None) -> Result[list[Entry[Data]]]:
        """Return the entries from ID `min` to `max`, inclusive. A prefix, as in `"(5-0"`,
        excludes that ID.
        """
        return self._run(("XRANGE", name, min, max, *_count(count)), timeout)

    def xrevrange(self, name: Key, max: Id = "+", min: Id = "-", count: int | None = None, *, timeout: Timeout = None) -> Result[list[Entry[Data]]]:
        """Like `xrange`, in reverse order."""
        return self._run(("XREVRANGE", name, max, min, *_count(count)), timeout)

    def xdel(self, name: Key, *ids: Id, timeout: Timeout = None) -> Result[int]:
        """Delete entries and return how many existed."""
        return self._run(("XDEL", name, *ids), timeout)

    def xdelex(self, name: Key, *ids: Id, ref_policy: str = "KEEPREF", timeout: Timeout = None) -> Result[list[int]]:
        """Delete entries. Return for each 1 (deleted), 2 (kept for a group) or -1 (missing).

        `DELREF` also removes them from the groups' pending lists. `ACKED` deletes only what all groups have acknowledged.
        """
        return self._run(("XDELEX", name, ref_policy, "IDS", len(ids), *ids), timeout)

    def xtrim(
        self, name: Key, maxlen: int | None = None, approximate: bool = True, minid: Id | None = None, limit: int | None = None,
        ref_policy: str | None = None, *, timeout: Timeout = None,
    ) -> Result[int]:  # fmt: skip
        """Delete the oldest entries, keeping `maxlen` or those from `minid` on. Return how many were deleted.

        `approximate` deletes in units of 100. Raise DataError unless exactly one of the two limits is given.
        `ref_policy` is as in `xdelex`.
        """
        return self._run(("XTRIM", name, *_trims(maxlen, minid, approximate, limit), *_policy(ref_policy)), timeout)

    def xread(self, streams: Mapping[Any, Id], count: int | None = None, block: int | None = None) -> Result[list[list[Any]]]:
        """Return `[[name, entries], ...]` for the streams with newer entries.

        `streams` maps each name to the ID after which to read; `$` is the last ID.
        """
        return self._run_waiting(("XREAD", *_count(count), *_block(block), *_streams(streams)))

    # --- groups -----------------------------------------------------------------------------------
    def xgroup_create(
        self, name: Key, groupname: Key, id: Id = "$", mkstream: bool = False, entries_read: int | None = None, *, timeout: Timeout = None
    ) -> Result[bool]:
        """Create a consumer group that reads the entries after `id`. Return True."""
        return self._run(("XGROUP", "CREATE", name, groupname, id, *flags(mkstream=mkstream), *_read(entries_read)), timeout)

    def xgroup_setid(self, name: Key, groupname: Key, id: Id, entries_read: int | None = None, *, timeout: Timeout = None) -> Result[bool]:
        """Make a group continue after `id`. Return True."""
        return self._run(("XGROUP", "SETID", name, groupname, id, *_read(entries_read)), timeout)

    def xgroup_destroy(self, name: Key, groupname: Key, *, timeout: Timeout = None) -> Result[int]:
        """Delete a group. Return 1 if it existed."""
        return self._run(("XGROUP", "DESTROY", name, groupname), timeout)

    def xgroup_createconsumer(self, name: Key, groupname: Key, consumername: Key, *, timeout: Timeout = None) -> Result[int]:
        """Create a consumer. Return 1 if it is new."""
        return self._run(("XGROUP", "CREATECONSUMER", name, groupname, consumername), timeout)

    def xgroup_delconsumer(self, name: Key, groupname: Key, consumername: Key, *, timeout: Timeout = None) -> Result[int]:
        """Delete a consumer and return the number of its pending entries."""
        return self._run(("XGROUP", "DELCONSUMER", name, groupname, consumername), timeout)

    def xreadgroup(
        self, groupname: Key, consumername: Key, streams: Mapping[Any, Id], count: int | None = None, block: int | None = None, noack: bool = False,
        claim_min_idle_time: int | None = None,
    ) -> Result[list[list[Any]]]:  # fmt: skip
        """Like `xread`, for a consumer of a group.

        The ID `>` reads undelivered entries; any other ID reads this consumer's pending entries after it.
        With `claim_min_idle_time` (ms), `>` first takes over idle pending entries, and each entry is
        `(id, fields, idle ms, earlier deliveries)`.
        """
        claim = () if claim_min_idle_time is None else ("CLAIM", claim_min_idle_time)
        options = (*_count(count), *_block(block), *claim, *flags(noack=noack))
        return self._run_waiting(("XREADGROUP", "GROUP", groupname, consumername, *options, *_streams(streams)))

    def xack(self, name: Key, groupname: Key, *ids: Id, timeout: Timeout = None) -> Result[int]:
        """Acknowledge entries and return how many were pending."""
        return self._run(("XACK", name, groupname, *ids), timeout)

    def xackdel(self, name: Key, groupname: Key, *ids: Id, ref_policy: str = "KEEPREF", timeout: Timeout = None) -> Result[list[int]]:
        """Acknowledge entries and delete them as `xdelex` does. An entry that is not pending gives -1."""
        return self._run(("XACKDEL", name, groupname, ref_policy, "IDS", len(ids), *ids), timeout)

    def xpending(self, name: Key, groupname: Key, *, timeout: Timeout = None) -> Result[dict[str, Any]]:
        """Return `{"pending": n, "min": id, "max": id, "consumers": [{"name": ..., "pending": n}, ...]}`."""
        return self._run(("XPENDING", name, groupname), timeout)

    def xpending_range(
        self, name: Key, groupname: Key, min: Id, max: Id, count: int, consumername: Key | None = None, idle: int | None = None,
        *, timeout: Timeout = None,
    ) -> Result[list[dict[str, Any]]]:  # fmt: skip
        """Return a list of pending entries that have been idle for at least `idle` ms.

        Each is a dict of `message_id`, `consumer`, `time_since_delivered` (ms) and `times_delivered`.
        """
        options = () if idle is None else ("IDLE", idle)
        return self._run(("XPENDING", name, groupname, *options, min, max, count, *(() if consumername is None else (consumername,))), timeout)

    def xclaim(
        self, name: Key, groupname: Key, consumername: Key, min_idle_time: int, message_ids: Sequence[Id], idle: int | None = None,
        time: int | None = None, retrycount: int | None = None, force: bool = False, justid: bool = False, *, timeout: Timeout = None,
    ) -> Annotated[Result[list[Entry[Data]]], {"justid": list[Data]}]:  # fmt: skip
        """Take over entries that have been pending for `min_idle_time` ms.

        Return them, or with `justid` their IDs.
        """
        if not message_ids:
            raise DataError("xclaim needs at least one ID")
        options: list[Any] = []
        for option, given in (("IDLE", idle), ("TIME", time), ("RETRYCOUNT", retrycount)):
            options += () if given is None else (option, given)
        return self._run(
            ("XCLAIM", name, groupname, consumername, min_idle_time, *message_ids, *options, *flags(force=force, justid=justid)), timeout
        )

    def xautoclaim(
        self, name: Key, groupname: Key, consumername: Key, min_idle_time: int, start_id: Id = "0-0", count: int | None = None, justid: bool = False,
        *, timeout: Timeout = None,
    ) -> Annotated[Result[list[Any]], {"justid": list[Data]}]:  # fmt: skip
        """Scan and claim pending entries.

        Return `[next ID, entries, deleted IDs]`, or with `justid` only the IDs.
        """
        return self._run(("XAUTOCLAIM", name, groupname, consumername, min_idle_time, start_id, *_count(count), *flags(justid=justid)), timeout)

    # --- what is known ----------------------------------------------------------------------------
    def xinfo_stream(self, name: Key, full: bool = False, *, timeout: Timeout = None) -> Result[dict[str, Any]]:
        """Return a dict that describes the stream; with `full`, also its first entries and all groups."""
        return self._run(("XINFO", "STREAM", name, *flags(full=full)), timeout)

    def xinfo_groups(self, name: Key, *, timeout: Timeout = None) -> Result[list[dict[str, Any]]]:
        """Return a dict for each group."""
        return self._run(("XINFO", "GROUPS", name), timeout)

    def xinfo_consumers(self, name: Key, groupname: Key, *, timeout: Timeout = None) -> Result[list[dict[str, Any]]]:
        """Return a dict for each consumer of a group."""
        return self._run(("XINFO", "CONSUMERS", name, groupname), timeout)


def _count(count: int | None) -> tuple[Any, ...]:
    return () if count is None else ("COUNT", count)


def _policy(name: str | None) -> tuple[Any, ...]:
    return () if name is None else (name,)


def _block(ms: int | None) -> tuple[Any, ...]:
    return () if ms is None else ("BLOCK", ms)


def _read(entries: int | None) -> tuple[Any, ...]:
    return () if entries is None else ("ENTRIESREAD", entries)


def _streams(streams: Mapping[Any, Id]) -> tuple[Any, ...]:
    if not streams:
        raise DataError("streams must map at least one stream name to the ID after which to read")
    return ("STREAMS", *streams, *streams.values())


def _trims(maxlen: int | None, minid: Id | None, approximate: bool, limit: int | None) -> tuple[Any, ...]:
    if (maxlen is None) == (minid is None):
        raise DataError("specify exactly one of maxlen and minid")
    by: tuple[Any, ...] = ("MAXLEN",) if minid is None else ("MINID",)
    return (*by, *(("~",) if approximate else ()), maxlen if minid is None else minid, *(() if limit is None else ("LIMIT", limit)))
