"""Commands on streams as methods, with redis-py's names, arguments and results. The keys of one command share a slot.

An entry is `(id, {field: value})`, an id text such as `"1700000000000-0"`.
"""

from abc import abstractmethod
from collections.abc import Mapping, Sequence
from typing import Any

from ..errors import DataError
from .arguments import Key, Value, flags

Timeout = float | None
Id = int | bytes | str


class StreamMethods:
    """Every command on streams. Those that may wait do so for `block` ms, 0 for ever, and look again every few milliseconds."""

    __slots__ = ()

    @abstractmethod
    def _run(self, args: tuple[Any, ...], timeout: Timeout = None) -> Any: ...

    @abstractmethod
    def _run_waiting(self, args: tuple[Any, ...]) -> Any: ...

    # --- entries ----------------------------------------------------------------------------------
    def xadd(
        self, name: Key, fields: Mapping[Any, Value], id: Id = "*", maxlen: int | None = None, approximate: bool = True, nomkstream: bool = False,
        minid: Id | None = None, limit: int | None = None, *, timeout: Timeout = None,
    ) -> Any:  # fmt: skip
        """The new entry's id; None if `nomkstream` forbade it. `maxlen`, `minid`: as `xtrim`. Raises DataError without fields."""
        if not fields:
            raise DataError("xadd needs at least one field and value")
        trims = _trims(maxlen, minid, approximate, limit) if maxlen is not None or minid is not None else ()
        pairs = [part for pair in fields.items() for part in pair]
        return self._run(("XADD", name, *flags(nomkstream=nomkstream), *trims, id, *pairs), timeout)

    def xlen(self, name: Key, *, timeout: Timeout = None) -> Any:
        """Number of entries."""
        return self._run(("XLEN", name), timeout)

    def xrange(self, name: Key, min: Id = "-", max: Id = "+", count: int | None = None, *, timeout: Timeout = None) -> Any:
        """List of the entries from one id to another, both included; `"(5-0"` is not."""
        return self._run(("XRANGE", name, min, max, *_count(count)), timeout)

    def xrevrange(self, name: Key, max: Id = "+", min: Id = "-", count: int | None = None, *, timeout: Timeout = None) -> Any:
        """As `xrange`, the last entry first."""
        return self._run(("XREVRANGE", name, max, min, *_count(count)), timeout)

    def xdel(self, name: Key, *ids: Id, timeout: Timeout = None) -> Any:
        """How many entries there were."""
        return self._run(("XDEL", name, *ids), timeout)

    def xtrim(
        self, name: Key, maxlen: int | None = None, approximate: bool = True, minid: Id | None = None, limit: int | None = None,
        *, timeout: Timeout = None,
    ) -> Any:  # fmt: skip
        """How many of the oldest entries were deleted, so that `maxlen` remain, or those from `minid` on; `approximate`: by hundreds.

        Raises DataError without one of the two, or with both.
        """
        return self._run(("XTRIM", name, *_trims(maxlen, minid, approximate, limit)), timeout)

    def xread(self, streams: Mapping[Any, Id], count: int | None = None, block: int | None = None) -> Any:
        """`[[name, entries], ...]` of the streams that have entries behind the given ids; `$` is the last one. `streams`: name -> id."""
        return self._run_waiting(("XREAD", *_count(count), *_block(block), *_streams(streams)))

    # --- groups -----------------------------------------------------------------------------------
    def xgroup_create(
        self, name: Key, groupname: Key, id: Id = "$", mkstream: bool = False, entries_read: int | None = None, *, timeout: Timeout = None
    ) -> Any:
        """True. The group reads what comes behind `id`."""
        return self._run(("XGROUP", "CREATE", name, groupname, id, *flags(mkstream=mkstream), *_read(entries_read)), timeout)

    def xgroup_setid(self, name: Key, groupname: Key, id: Id, entries_read: int | None = None, *, timeout: Timeout = None) -> Any:
        """True. The group goes on behind `id`."""
        return self._run(("XGROUP", "SETID", name, groupname, id, *_read(entries_read)), timeout)

    def xgroup_destroy(self, name: Key, groupname: Key, *, timeout: Timeout = None) -> Any:
        """1 if there was such a group."""
        return self._run(("XGROUP", "DESTROY", name, groupname), timeout)

    def xgroup_createconsumer(self, name: Key, groupname: Key, consumername: Key, *, timeout: Timeout = None) -> Any:
        """1 if it is new."""
        return self._run(("XGROUP", "CREATECONSUMER", name, groupname, consumername), timeout)

    def xgroup_delconsumer(self, name: Key, groupname: Key, consumername: Key, *, timeout: Timeout = None) -> Any:
        """How many entries were pending for it."""
        return self._run(("XGROUP", "DELCONSUMER", name, groupname, consumername), timeout)

    def xreadgroup(
        self, groupname: Key, consumername: Key, streams: Mapping[Any, Id], count: int | None = None, block: int | None = None, noack: bool = False
    ) -> Any:
        """As `xread` for one consumer of a group: behind `>` what the group was not given yet, behind an id what is pending for this consumer."""
        options = (*_count(count), *_block(block), *flags(noack=noack))
        return self._run_waiting(("XREADGROUP", "GROUP", groupname, consumername, *options, *_streams(streams)))

    def xack(self, name: Key, groupname: Key, *ids: Id, timeout: Timeout = None) -> Any:
        """How many of the entries were pending."""
        return self._run(("XACK", name, groupname, *ids), timeout)

    def xpending(self, name: Key, groupname: Key, *, timeout: Timeout = None) -> Any:
        """`{"pending": n, "min": id, "max": id, "consumers": [{"name": ..., "pending": n}, ...]}`"""
        return self._run(("XPENDING", name, groupname), timeout)

    def xpending_range(
        self, name: Key, groupname: Key, min: Id, max: Id, count: int, consumername: Key | None = None, idle: int | None = None,
        *, timeout: Timeout = None,
    ) -> Any:  # fmt: skip
        """List of pending entries: `message_id`, `consumer`, `time_since_delivered` (ms), `times_delivered`. `idle`: pending for so many ms at least."""
        options = () if idle is None else ("IDLE", idle)
        return self._run(("XPENDING", name, groupname, *options, min, max, count, *(() if consumername is None else (consumername,))), timeout)

    def xclaim(
        self, name: Key, groupname: Key, consumername: Key, min_idle_time: int, message_ids: Sequence[Id], idle: int | None = None,
        time: int | None = None, retrycount: int | None = None, force: bool = False, justid: bool = False, *, timeout: Timeout = None,
    ) -> Any:  # fmt: skip
        """List of the entries (with `justid` their ids) that this consumer has now: those that were pending for `min_idle_time` ms."""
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
    ) -> Any:  # fmt: skip
        """`[where to go on, entries, ids of deleted ones]`; with `justid` the list of ids alone, as redis-py has it."""
        return self._run(("XAUTOCLAIM", name, groupname, consumername, min_idle_time, start_id, *_count(count), *flags(justid=justid)), timeout)

    # --- what is known ----------------------------------------------------------------------------
    def xinfo_stream(self, name: Key, full: bool = False, *, timeout: Timeout = None) -> Any:
        """What is known of a stream, by names; with `full` also its first entries and all groups."""
        return self._run(("XINFO", "STREAM", name, *flags(full=full)), timeout)

    def xinfo_groups(self, name: Key, *, timeout: Timeout = None) -> Any:
        """List of what is known of each group, by names."""
        return self._run(("XINFO", "GROUPS", name), timeout)

    def xinfo_consumers(self, name: Key, groupname: Key, *, timeout: Timeout = None) -> Any:
        """List of what is known of each consumer, by names."""
        return self._run(("XINFO", "CONSUMERS", name, groupname), timeout)


def _count(count: int | None) -> tuple[Any, ...]:
    return () if count is None else ("COUNT", count)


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
