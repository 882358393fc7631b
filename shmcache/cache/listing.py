"""A cache's keys, their number and their remaining TTL. Only envelopes are read, never whole values."""

import math
from collections.abc import Sequence

from .._engine import MAX_ENVELOPE_BYTES
from ..errors import WrongType
from .arguments import Key
from .encoding.reserved import may_be_reserved
from .encoding.values import Envelope, envelope_of
from .outages.outage import UNREACHED
from .scans import Scan
from .store import Entry, Store


async def _envelopes(store: Store, names: Sequence[bytes]) -> dict[bytes, Envelope]:
    """The envelopes of the values that are fresh and whose tags are valid. A missing key looks plain."""
    driver, found = store.driver, {}
    commands = [("GETRANGE", name, 0, MAX_ENVELOPE_BYTES - 1) for name in names]
    for name, data in zip(names, await driver.each(commands), strict=True):
        if data is None or isinstance(data, WrongType):
            continue
        if isinstance(data, Exception):
            raise data
        envelope, at = envelope_of(data)
        is_value = at or not may_be_reserved(name[len(store.state.prefix) :], data)
        if is_value and not store.state.hides(name, None, envelope.tags):
            found[name] = envelope
    tags = list({tag for envelope in found.values() for tag, _ in envelope.tags})
    valid = set(zip(tags, await driver.batch([("GET", tag) for tag in tags]), strict=True))
    return {
        name: envelope
        for name, envelope in found.items()
        if valid.issuperset(envelope.tags) and Entry(0, None, envelope, store.state.now_ms).is_usable()
    }


def key_scan(store: Store, pattern: str | bytes = "*", *, counts: bool = False) -> Scan:
    return Scan(store.driver, "TYPE", "string", pattern=pattern, counts=counts)


async def next_keys(store: Store, scan: Scan) -> list[bytes]:
    """One step of a `key_scan`: keys with a value, without the prefix."""
    return [name[len(store.state.prefix) :] for name in await _envelopes(store, await scan.step())]


async def remaining_ttl(store: Store, key: Key) -> float | None:
    name = store.state.name(key)
    try:
        if (envelope := (await _envelopes(store, [name])).get(name)) is None:
            return None
        left_ms: int | None = await store.driver.call("PTTL", name)
    except UNREACHED as error:
        store.state.tolerate(error)
        return None
    if left_ms is None or left_ms == -2:
        return None
    fresh_ms = max(0, envelope.fresh_until_ms - store.state.now_ms()) if envelope.fresh_until_ms else math.inf
    return min(math.inf if left_ms == -1 else left_ms, fresh_ms) / 1000
