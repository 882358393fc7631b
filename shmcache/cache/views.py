"""Views: values that are read where they lie. `Fetcher.view` pins them; this module has the cases that it leaves."""

from typing import Any

from .. import _engine
from ..errors import DataError
from .arguments import Key
from .encoding.reserved import refuse_reserved
from .encoding.tables import table_in
from .encoding.values import Envelope, array_in, envelope_of
from .outages.outage import UNREACHED
from .replica_sets.sets import are_local
from .state import MISSING, UNSURE
from .store import Entry, Store


def view_of(payload: memoryview, envelope: Envelope) -> Any:
    if envelope.kind == _engine.VALUE_ARRAY and envelope.shape:
        return array_in(payload, envelope.shape)
    return table_in(payload) if envelope.kind == _engine.VALUE_ARROW else payload


async def complete_view(store: Store, key: Key, value: Any) -> Any:
    """The view or None, after `State.view` has said MISSING or UNSURE."""
    state, driver = store.state, store.driver
    name = state.name(key)
    try:
        if value is UNSURE:
            await driver.open(name)
            if are_local(driver.client, [name]):
                # A command makes the client attach anew if its regions are retired.
                await driver.call("EXISTS", name)
                value = state.view(name[len(state.prefix) :])
        if value is UNSURE:
            value = await _copy(store, name)
    except UNREACHED as error:
        state.tolerate(error)
        value = MISSING
    state.counts["misses"] += value is MISSING
    return None if value is MISSING else value


async def _copy(store: Store, name: bytes) -> Any:
    state = store.state
    if (data := await store.driver.call("GET", name)) is None:
        return MISSING
    refuse_reserved(name[len(state.prefix) :], data)
    envelope, at = envelope_of(data)
    generations = await store.driver.batch([("GET", tag) for tag, _ in envelope.tags])
    if generations != [generation for _, generation in envelope.tags] or not Entry(0, data, envelope, state.now_ms).is_usable():
        return MISSING
    if envelope.kind in (_engine.VALUE_MSGPACK, _engine.VALUE_PICKLE):
        raise DataError(f"view needs an array without objects, an Arrow table, bytes or text, but {name!r:.80} holds another type: use get")
    try:
        view = view_of(memoryview(data)[at:], envelope)
    except Exception as error:
        if _engine.is_interrupt(error):
            raise
        state.counts["refused"] += 1
        state.warn("a value cannot be read, and counts as missing", (name, error))
        return MISSING
    state.counts["hits"] += 1
    return view
