"""Zero-copy reads: `view=True`, and the cases of `Cache.view` that `Fetcher.view` leaves to Python."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

from .._engine import is_interrupt
from ..errors import DataError
from .arguments import Key
from .encoding import objects
from .encoding.values import NotViewable
from .outages.outage import UNREACHED
from .replica_sets.sets import are_local
from .state import MISSING, UNSURE
from .store import Store

_NOTED_COPY_BYTES: Final = 1 << 20
_COPIED: Final = (
    "a view is a private copy, because over a quarter of its shard or too many values are viewed: "
    "drop old views first, or give the server more memory"
)


class ViewStore(Store):
    """Its values have the types that `get` returns, but their arrays are read-only, and shared if possible."""

    writes_views = True

    def fetch_matching(self, key: Any, fingerprint: bytes | None = None) -> Any:
        """As `State.fetch_matching`."""
        found = self.state.pin(key, fingerprint)
        if found is MISSING or found is UNSURE:
            return found
        data, stamp, is_hit = found
        value = self._or_default(self.state.name(key), data, stamp, UNSURE) if is_hit else UNSURE
        self.state.counts["hits"] += value is not UNSURE
        return value

    def fetcher(self) -> Callable[[Any], Any]:
        return partial(self.fetch_matching, fingerprint=self.fingerprint)

    def result(self, name: bytes, value: Any, stamp: object = None) -> Any:
        found: Any = self._pinned(name) if type(stamp) is int else None
        is_own = isinstance(found, tuple) and found[1] == stamp
        view = self._or_default(name, found[0], found[1], MISSING) if is_own else MISSING
        return objects.read_only(value) if view is MISSING else view

    def _decode(self, name: bytes, data: Any, stamp: int) -> Any:
        self._note_copy(name, data)
        return self.state.codec.decode_in_place(name, data, stamp)

    def _note_copy(self, name: bytes, data: bytes | memoryview) -> None:
        if len(data) >= _NOTED_COPY_BYTES and isinstance(data, memoryview) and type(data.obj) is bytes:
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


class _StrictViewStore(ViewStore):
    """For `Cache.view`: text and bytes are memoryviews, and other values were stored with `view=True`."""

    def _decode(self, name: bytes, data: Any, stamp: int) -> Any:
        self._note_copy(name, data)
        try:
            return self.state.codec.view(name, data, stamp)
        except NotViewable:
            return NotViewable

    def _note_near(self, *_: object) -> None:
        """Its values are not those of `get`."""


def store_for(store: Store, view: bool | None) -> Store:
    return ViewStore(store.driver, store.fingerprint) if view else store


async def complete_view(store: Store, key: Key, value: Any) -> Any:
    """The view or None, after `State.view` has said MISSING or UNSURE."""
    if value is MISSING:
        store.state.counts["misses"] += 1
        return None
    strict = _StrictViewStore(store.driver)
    (entry,) = await strict.look([key], [strict.fetch_matching(key)])
    if not entry.is_usable():
        return None
    if entry.value is NotViewable:
        store.state.counts["hits"] -= 1
        raise DataError(
            f"{store.state.name(key)!r:.80} is no array, Arrow table, bytes or text: "
            "store it with view=True, or use get"
        )
    return entry.value
