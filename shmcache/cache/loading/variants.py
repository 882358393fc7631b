"""Keeps callers that share a key, but reject each other's results, from overwriting them in turn.

A fingerprint replaces a rival's result at most once in MEMOIZE_TAKEOVER_MS. Until its next turn it uses a
variant: a key that is derived from the stamp of the rival's result. Any write, deletion or expiry of the
plain key therefore makes all its variants unreachable, whichever client or release causes it.
"""

from dataclasses import replace
from typing import Final

from ...errors import ShmcacheError
from ...limits import MEMOIZE_TAKEOVER_MS
from ..arguments import Rules, tag_key
from ..encoding.reserved import generation_of
from ..fingerprints.bytecode import digest
from ..outages.outage import UNREACHED
from ..store import Store

_KEPT_CHARACTERS: Final = 256
"""So much of a key starts its variants, for key permissions and statistics."""


async def variant_key(store: Store, key: str, rival_stamp: int) -> str | None:
    """Where the caller's result belongs while the key has this stamp. None: it replaces the rival's."""
    caller = digest(repr((key, store.fingerprint)))
    # The record of a takeover has the form of a tag, so listings and `delete_matching` skip it. It names the
    # replaced result, so concurrent callers all choose the plain key and share one load.
    record, replaced = tag_key(caller, store.state.prefix), generation_of(rival_stamp)
    try:
        last = await store.driver.call("GET", record)
        if last is None and not await store.driver.call(
            "SET", record, replaced, "NX", "PX", MEMOIZE_TAKEOVER_MS
        ):
            last = await store.driver.call("GET", record)
    except (ShmcacheError, *UNREACHED):
        # The load reports the failure, as `when_down` says.
        return None
    return None if last in (None, replaced) else variant_name(store, key, rival_stamp)


def variant_name(store: Store, key: str, rival_stamp: int) -> str:
    caller = digest(repr((key, store.fingerprint)))
    return f"{key[:_KEPT_CHARACTERS]}~{digest(f'{caller} {rival_stamp}')}"


def variant_rules(rules: Rules) -> Rules:
    def life_ms(value: object) -> int:
        wanted_ms = rules.life_ms(value)
        return MEMOIZE_TAKEOVER_MS if wanted_ms is None else min(wanted_ms, MEMOIZE_TAKEOVER_MS)

    return replace(
        rules, ttl_ms=0, none_ttl_ms=0, ttl_of=life_ms, stale_ms=min(rules.stale_ms, MEMOIZE_TAKEOVER_MS)
    )
