"""Zero-copy reads: the option `view`, and the cases of `Cache.view` that `Fetcher.view` leaves to Python."""

import os
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, Final

from .._engine import is_interrupt
from ..errors import DataError
from ..limits import PRIVATE_VIEW_BYTES_MIN, PRIVATE_VIEWS_MAX
from ..protocol.redaction import redacted
from .arguments import Key, View, checked_view
from .encoding import objects
from .encoding.values import Codec, NotViewable
from .outages.outage import UNREACHED
from .replica_sets.sets import are_local
from .state import MISSING, UNSURE
from .store import Store

_MALLOC_ALIGNMENT: Final = 16
_NOTED_COPY_BYTES: Final = 1 << 20
_COPIED: Final = (
    "a view is a private copy, because over a quarter of the memory or too many values are viewed: "
    "drop old views first, or give the server more memory"
)


class ViewStore(Store):
    """Its values have the types that `get` returns, but their arrays are read-only, and shared if possible."""

    writes_views = True
    large_copies = 0
    """How often a large value in shared memory could not be pinned."""

    def fetch_matching(self, key: Any, fingerprint: bytes | None = None, load: object = None, counts: bool = True) -> Any:
        """As `State.fetch_matching`."""
        found = self.state.pin(key, fingerprint, counts, load)
        if found is MISSING or found is UNSURE:
            return found
        data, stamp, is_hit = found
        value = self._or_default(self.state.name(key), data, stamp, UNSURE) if is_hit else UNSURE
        if is_hit and counts and value is UNSURE:
            self.state.counts["hits"] -= 1
        return value

    @property
    def matcher(self) -> Callable[..., Any]:
        return self.fetch_matching

    def peek(self, key: Any) -> Any:
        return self.fetch_matching(key, self.fingerprint, None, False)

    def fetcher(self) -> Callable[[Any], Any]:
        return partial(self.fetch_matching, fingerprint=self.fingerprint)

    def result(self, name: bytes, value: Any, stamp: object = None) -> Any:
        found: Any = self._pinned(name) if type(stamp) is int else None
        is_own = isinstance(found, tuple) and found[1] == stamp
        view = self._or_default(name, found[0], found[1], MISSING) if is_own else MISSING
        return self._unpinned(value) if view is MISSING else view

    def _unpinned(self, value: Any) -> Any:
        """For the result of a load that is not in this host's shared memory."""
        return objects.read_only(value)

    def _source(self, name: bytes, data: Any) -> tuple[Codec, Any]:
        """The buffer that the value's arrays will use, and the codec for it."""
        self._note_copy(name, data)
        return self.state.codec, data

    def _decode(self, name: bytes, data: Any, stamp: int) -> Any:
        codec, buffer = self._source(name, data)
        return codec.decode_in_place(name, buffer, stamp)

    def _note_copy(self, name: bytes, data: bytes | memoryview) -> None:
        if len(data) >= _NOTED_COPY_BYTES and isinstance(data, memoryview) and type(data.obj) is bytes:
            self.large_copies += 1
            self.state.warn(_COPIED, name)

    def _or_default(self, name: bytes, data: memoryview, stamp: int, default: object) -> Any:
        try:
            return self._decode(name, data, stamp)
        except Exception as error:
            if is_interrupt(error):
                raise
            # `is_interrupt` has made the error and this frame refer to each other, which would keep the pin.
            error.__traceback__ = None
            return default

    def _pinned(self, name: bytes) -> Any:
        """As GETSTAMP, or UNSURE."""
        found = self.state.pin(self._key(name), None)
        return None if found is MISSING else found if found is UNSURE else found[:2]

    async def _stamped(self, names: Sequence[bytes]) -> list[Any]:
        found = {name: self._pinned(name) for name in names}
        if unsure := [name for name in found if found[name] is UNSURE]:
            try:
                await self.driver.open(unsure[0])
                if are_local(self.driver.client, unsure[:1]):
                    # A command makes the client attach again if its regions are retired.
                    await self.driver.call("EXISTS", unsure[0])
            except UNREACHED as error:
                self.state.tolerate(error)
            found |= {name: self._pinned(name) for name in unsure}
            remote = [name for name in unsure if found[name] is UNSURE]
            found |= zip(remote, await super()._stamped(remote), strict=True)
        return [found[name] for name in names]


def _writable_copy(data: bytes | memoryview) -> memoryview:
    """As in shared memory, the value's end is aligned, and with it each array."""
    padding = -len(data) % _MALLOC_ALIGNMENT
    return memoryview(bytearray().join((bytes(padding), data)))[padding:]


class _PrivateViewStore(ViewStore):
    """Each caller gets writable arrays in a buffer of its own: a copy-on-write mapping, or else a copy."""

    # Other callers may change the very object that their load has returned.
    flight_suffix = os.urandom(16)

    def take(self, value: Any) -> Any:
        return objects.private_copy(value)

    _unpinned = take

    def _source(self, name: bytes, data: Any) -> tuple[Codec, Any]:
        codec = self.state.codec
        if not isinstance(data, memoryview):
            # Bytes from the network are verified each time: a new codec remembers no verified versions.
            return replace(codec), _writable_copy(data)
        if len(data) >= PRIVATE_VIEW_BYTES_MIN:
            self._note_copy(name, data)
            pinned: Any = data.obj
            try:
                if type(pinned) is not bytes:
                    return codec, memoryview(pinned.map_private(PRIVATE_VIEWS_MAX))
            except (OSError, MemoryError) as error:
                if is_interrupt(error):
                    raise
                # Neither the error nor the log record may keep this frame, and with it the pin.
                reason = str(error.with_traceback(None))
                self.state.warn("a private view is a copy, because it cannot be mapped", (name, reason))
        return codec, _writable_copy(data)


class _StrictViewStore(ViewStore):
    """For `Cache.view`: text and bytes are memoryviews, and other values were stored with `view=True`."""

    def _decode(self, name: bytes, data: Any, stamp: int) -> Any:
        codec, buffer = self._source(name, data)
        try:
            return codec.view(name, buffer, stamp)
        except NotViewable:
            return NotViewable

    def _note_near(self, *_: object) -> None:
        """Its values are not those of `get`."""


class _StrictPrivateViewStore(_StrictViewStore, _PrivateViewStore):
    """For `Cache.view(private=True)`."""


def view_store_type(view: View) -> type[ViewStore]:
    """Raises DataError."""
    return _PrivateViewStore if checked_view(view) == "private" else ViewStore


def store_for(store: Store, view: View | None) -> Store:
    return view_store_type(view)(store.driver, store.fingerprint) if view else store


async def complete_view(store: Store, key: Key, value: Any) -> Any:
    """The view or None, after `State.view` has said MISSING or UNSURE."""
    if value is MISSING:
        store.state.counts["misses"] += 1
        return None
    return await _strict_view(_StrictViewStore(store.driver), key)


async def private_view(store: Store, key: Key, private: object) -> Any:
    if private is not True:
        raise DataError(f"private must be True or False, not {private!r:.40}")
    return await _strict_view(_StrictPrivateViewStore(store.driver), key)


async def _strict_view(store: _StrictViewStore, key: Key) -> Any:
    entry = await store.look_at(key, store.fetch_matching(key))
    if not entry.is_usable():
        return None
    if entry.value is NotViewable:
        store.state.counts["hits"] -= 1
        raise DataError(
            f"the value of key {redacted(store.state.name(key))} is no array, Arrow table, bytes or text: "
            "store it with view=True, or use get"
        )
    return entry.value
