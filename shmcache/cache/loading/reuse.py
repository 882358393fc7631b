"""Decides on a memoized result that the same call has stored under another TTL or other tags.

The options change only the last 4 bytes of a fingerprint, by XOR with a mask. Such a result is therefore
recognized, and is reused if it meets the reader's options. An edit that relaxes the options, or an upgrade
from a release that has no masks, thus keeps the stored results. For a rejected result, see `variants.py`.
"""

from typing import Any, Final, NamedTuple

from ...limits import FINGERPRINT_CACHE_ENTRIES
from ..arguments import Rules
from ..drivers import Driver
from ..encoding.values import Envelope
from ..fingerprints.bytecode import digest, facts_of
from ..fingerprints.functions import layers_of
from ..state import MISSING, UNSURE, State

_MASK_BYTES: Final = 4


def options_mask(ttl: object, rules: Rules, tags: list[str]) -> int:
    """0 for results without a TTL, tags and views. `ttl` is the decorator's argument."""
    if rules.ttl_ms is None and rules.none_ttl_ms is None and not tags and not rules.is_view:
        return 0
    code = getattr(layers_of(ttl)[-1], "__code__", None) if callable(ttl) else None
    options = rules.ttl_ms, rules.none_ttl_ms, tags, callable(ttl), code and facts_of(code).digest
    return int(digest(repr(options) + "view" * rules.is_view, _MASK_BYTES), 16)


def masked(fingerprint: bytes, mask: int) -> bytes:
    """Applies the mask, or removes it."""
    return (int.from_bytes(fingerprint) ^ mask).to_bytes(len(fingerprint)) if mask else fingerprint


class Accepted:
    """The results that have met one function's options. Each is examined again only after a write."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._results: dict[tuple[bytes, bytes], tuple[bytes, int]] = {}

    def add(self, name: bytes, fingerprint: bytes, stored: bytes, stamp: int) -> None:
        if len(self._results) >= FINGERPRINT_CACHE_ENTRIES:
            self._results.clear()
        self._results[name, fingerprint] = stored, stamp

    def fetch(self, key: str, fingerprint: bytes, load: object = None) -> Any:
        """The result from shared memory, or UNSURE."""
        state = self._state
        if not self._results or not (found := self._results.get((name := state.name(key), fingerprint))):
            return UNSURE
        stored, stamp = found
        value = state.peek(key, stored)
        if value is MISSING or value is UNSURE:
            return UNSURE
        # Stamps only grow, so the value that was read before had this one too.
        if state.local_stamp(name) != stamp:
            return UNSURE
        state.count(name, hits=1)
        if load is not None:
            state.credit(load, 1)
        return value


class Reuse(NamedTuple):
    """What one call accepts besides its own fingerprint."""

    rules: Rules
    fingerprint: bytes
    accepted: Accepted
    function_name: str

    def accept(self, name: bytes, stored: bytes, stamp: int) -> None:
        self.accepted.add(name, self.fingerprint, stored, stamp)

    def is_same_call(self, stored: bytes) -> bool:
        return self.fingerprint[:-_MASK_BYTES] == stored[:-_MASK_BYTES]

    async def objection(self, driver: Driver, name: bytes, stamp: int, envelope: Envelope, value: Any) -> str:
        """Why the stored value does not meet the options; empty if it does."""
        if self.rules.is_view:
            return "the value was stored with other options, perhaps without view=True"
        if set(self.rules.tags) - {self.rules.function_tag} - {tag for tag, _ in envelope.tags}:
            return "the value lacks a tag that the function now has"
        if (life_ms := self.rules.life_ms(value)) is None:
            return ""
        if envelope.fresh_until_ms:
            left_ms = max(0, envelope.fresh_until_ms - driver.state.now_ms())
        else:
            left_ms, current = await driver.each([("PTTL", name), ("KEYSTAMP", name)])
            if current != stamp or not isinstance(left_ms, int):
                return "the value's TTL could not be read"
        is_in_time = life_ms > 0 and 0 <= left_ms <= life_ms
        return "" if is_in_time else "the value would outlive the TTL that the function now has"
