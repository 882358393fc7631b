"""Comparing two instances by per-slot digests, and naming the keys that differ.

The digests cover the entry of each key. The elements of large collections are compared through commands (`contents.py`).

While writes go on, slots differ by what is on its way. So those that differ are compared again, a few times: what is on its way
arrives, what is really different stays. Slots that are written all the time are then compared key by key.
"""

import time
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from typing import Any, Final

import numpy as np

from shmcache._engine import Busy, key_slot
from shmcache.errors import ResponseError
from shmcache.limits import VERIFY_BATCH_KEYS, VERIFY_SUSPECTS_MAX
from shmcache.protocol.attach import open_reader
from shmcache.protocol.shm.directory import SLOTS, Directory

from . import contents, verify_calls

_ROUNDS: Final = 5
_PAUSE_S: Final = 0.3
_ENTRIES_MAX: Final = 1_000_000
_BATCH_ENTRIES: Final = 200_000
_BUSY_TRIES: Final = 50
_BUSY_PAUSE_S: Final = 0.02
_SUBKEY_PREFIX: Final = b"\xffP\x00\xff"

Ask = Callable[[str, dict[str, Any]], Any]
"""(Call, arguments) -> result, as `verify_calls.answer` gives it."""


@dataclass(frozen=True, slots=True)
class Side:
    """One of the two instances."""

    shards: int
    ask: Ask

    def ask_shards(self, call: str, arguments: dict[str, Any]) -> list[Any]:
        return [_patiently(self.ask, call, arguments | {"shard": shard}) for shard in range(self.shards)]


def local_side(instance: str) -> Side:
    """An instance of this host, read from shared memory. Raises ShmcacheError."""
    snapshot = Directory.open(instance).snapshot()
    reader = open_reader(snapshot)
    return Side(len(snapshot.shards), lambda call, arguments: verify_calls.answer(reader, arguments["shard"], call, arguments))


@dataclass(frozen=True, slots=True)
class Difference:
    """One key. `what`: only here, only there, other value, or other elements."""

    key: bytes
    slot: int
    what: str


@dataclass(frozen=True, slots=True)
class Comparison:
    """`keys`: live keys of this instance."""

    keys: int
    slots_differing: int
    differences: list[Difference]


def compare(here: Side, there: Side, most: int, clients: tuple[contents.Execute, contents.Execute] | None = None) -> Comparison:
    """Names at most `most` keys. Raises ShmcacheError, EngineError.

    `clients` run commands here and there. Without them, the stored subkeys of large collections are compared instead.
    """
    differing: set[int] = set(range(SLOTS))
    # Subkeys that wait to be freed are no difference.
    keys_only = clients is not None
    for round_ in range(_ROUNDS):
        if round_:
            time.sleep(_PAUSE_S)
        now_ms = time.time_ns() // 1_000_000
        arguments = {"now_ms": now_ms, "keys_only": keys_only}
        answers, own = there.ask_shards("digests", arguments), here.ask_shards("digests", arguments)
        ours = _total(answer["digests"] for answer in own)
        theirs = _total(answer["digests"] for answer in answers)
        differing &= {int(slot) for slot in np.flatnonzero(ours != theirs)}
        if not differing:
            break
    keys = sum(answer["keys"] for answer in own)
    named: dict[bytes, Difference] = {}
    entries: list[Difference] = []
    # Without `keys_only` the number of entries in a slot is unknown.
    most_keys = max(1, keys, sum(answer["keys"] for answer in answers))
    slots, step = sorted(differing), max(1, most, keys_only * SLOTS * _BATCH_ENTRIES // most_keys)
    while slots and len(entries) < max(1, most):
        entries += _differing_keys(here, there, slots[:step], keys_only)
        del slots[:step]
    differing = {*slots, *(each.slot for each in entries)}
    for key in _differing_collections(here, *clients) if clients else ():
        differing.add(key_slot(key))
        if len(named) < most:
            named[key] = Difference(key, key_slot(key), "other elements")
    explained = {difference.slot for difference in named.values()}
    named |= {each.key: each for each in entries if not (each.key.startswith(_SUBKEY_PREFIX) and each.slot in explained)}
    return Comparison(keys, len(differing), [named[key] for key in sorted(named)[:most]])


def _differing_collections(side: Side, here: contents.Execute, there: contents.Execute) -> Iterator[bytes]:
    """Keys of this instance's large collections for which the replies differ in every round."""

    def confirmed(suspects: list[contents.Collection]) -> Iterator[bytes]:
        for _ in range(_ROUNDS - 1):
            if suspects:
                time.sleep(_PAUSE_S)
            batches = [suspects[at : at + VERIFY_BATCH_KEYS] for at in range(0, len(suspects), VERIFY_BATCH_KEYS)]
            suspects = [each for batch in batches for each in contents.differing(batch, here, there)]
        return (key for key, _ in suspects)

    suspects: list[contents.Collection] = []
    for shard in range(side.shards):
        cursor = -1
        while cursor:
            found = _patiently(side.ask, "large_keys", {"shard": shard, "cursor": max(cursor, 0)})
            cursor = found["cursor"]
            suspects += contents.differing([(key, kind) for key, kind in found["keys"]], here, there)
            if len(suspects) >= VERIFY_SUSPECTS_MAX:
                yield from confirmed(suspects)
                suspects = []
    yield from confirmed(suspects)


def _patiently[Result](call: Callable[..., Result], *arguments: Any) -> Result:
    """Its result; asked again while a writer keeps a bucket, which it may have lost its core in the middle of changing. Raises what it raises."""
    for _ in range(_BUSY_TRIES):
        try:
            return call(*arguments)
        except Busy:
            pass
        except ResponseError as error:
            if error.code != "BUSY":
                raise
        time.sleep(_BUSY_PAUSE_S)
    return call(*arguments)


def _total(digests: Any) -> Any:
    total = np.zeros(SLOTS, np.uint64)
    for digest in digests:
        total += np.frombuffer(digest, "<u8")
    return total


def _digests(side: Side, slots: Iterable[int], now_ms: int, keys_only: bool) -> dict[bytes, int]:
    bits = bytearray(SLOTS // 8)
    for slot in slots:
        bits[slot >> 3] |= 1 << (slot & 7)
    arguments = {"slots": bytes(bits), "now_ms": now_ms, "most": _ENTRIES_MAX, "keys_only": keys_only}
    return {key: digest for answer in side.ask_shards("entries", arguments) for key, _, _, digest in answer["entries"]}


def _differing_keys(here: Side, there: Side, slots: list[int], keys_only: bool) -> list[Difference]:
    """Keys that are never equal, and that stay unchanged on one side. A key that changes on both is being replicated."""

    def read() -> list[dict[bytes, int]]:
        now_ms = time.time_ns() // 1_000_000
        return [_digests(side, slots, now_ms, keys_only) for side in (here, there)]

    ours, theirs = first_ours, first_theirs = read()
    suspects = {key for key, _ in ours.items() ^ theirs.items()}
    for _ in range(_ROUNDS - 1):
        if not suspects:
            break
        time.sleep(_PAUSE_S)
        ours, theirs = read()
        stale = (key for key in suspects if ours.get(key) == first_ours.get(key) or theirs.get(key) == first_theirs.get(key))
        suspects = {key for key in stale if ours.get(key) != theirs.get(key)}
    found = []
    for key in sorted(suspects):
        what = "only there" if key not in ours else "only here" if key not in theirs else "different value, stamp or expiry time"
        found.append(Difference(key, key_slot(key), what))
    return found
