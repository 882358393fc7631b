"""What a client or gateway does itself where no worker coordinates all shards. Frozen.

Those are workers of an earlier release: here, behind a forwarding replica, or under an earlier supervisor.

A transaction takes two phases. The shards are prepared in ascending order, so that two transactions never
wait for each other. Then the first shard decides by committing its part, and the others follow. A shard whose
coordinator is gone finds the decision by itself (`server/worker/prepared_parts.py`).
"""

import random
import secrets
import time
from collections.abc import Callable, Generator, Iterator, Sequence
from dataclasses import dataclass
from itertools import count
from typing import Any, Final

from ..._engine import DATABASE_PREFIXES, MAX_DECISION_SHARDS, MAX_TRANSACTION_COMMANDS, key_positions
from ...errors import (
    CacheTimeout,
    LimitExceeded,
    Moved,
    OutcomeUnknown,
    ProtocolError,
    ReadOnly,
    ResponseError,
    ShmcacheError,
    Unavailable,
)
from ...limits import TRANSACTION_LEASE_MS
from ...protocol.commands import (
    READ_ONLY,
    Args,
    Part,
    Plan,
    SlotMap,
    cross_slot,
    has_arity,
    lookup,
    plan,
    request_flags,
    slot_of_key,
    slots_of_keys,
)
from ...protocol.databases import bare
from ...protocol.wire import frames
from ...protocol.wire.codec import decode_results, encode_commands, encode_control
from ..routing.exchange import Deadline, Receive, Request, Step, exchange
from ..routing.policy import retry_delay
from ..routing.routes import LocalRoute, RouterRoute
from .batches import Batch, Merge, batch_request, batch_results, merged
from .options import NO_OPTIONS, RequestOptions
from .shards import command_steps

_GUARD: Final = "CHECKSTAMP"
_SCAN_KEYS: Final = 1_000
_SWAP_KEYS: Final = 100
_GONE: Final = "no such key"


@dataclass(frozen=True, slots=True)
class Divided:
    """A transaction's part for each shard, in ascending order, and how to merge their results."""

    batches: list[Batch]
    merges: list[Merge]

    def merged(self, results: Sequence[Sequence[Any]]) -> list[Any]:
        """The commands' results from those of the batches."""
        found: list[Any] = [None] * sum(len(batch.places) for batch in self.batches)
        for batch, answers in zip(self.batches, results, strict=True):
            for place, answer in zip(batch.places, answers, strict=True):
                found[place] = answer
        return [merged(merge, found, places) for merge, places in self.merges]


def divide_by_shards(commands: Sequence[Args], slots: SlotMap, *, by_shard: bool = False) -> Divided:
    """`by_shard` as in `plan`. Raises `CommandFailed`, and `CrossSlot` if a command's keys must meet."""
    planned = [
        _plan(command, slots, by_shard, is_first=number == 0) for number, command in enumerate(commands)
    ]
    anywhere = [_is_anywhere(command, one) for command, one in zip(commands, planned, strict=True)]
    fixed = [
        part
        for one, is_anywhere in zip(planned, anywhere, strict=True)
        if not is_anywhere
        for part in one.parts
    ]
    home = min(
        fixed,
        key=lambda part: part.shard,
        default=Part(slots.shard_of[slots.slot_of[0]], slots.slot_of[0], ()),
    )
    batches: dict[int, Batch] = {}
    merges: list[Merge] = []
    place = 0
    for command, one, is_anywhere in zip(commands, planned, anywhere, strict=True):
        parts = (Part(home.shard, home.slot, command),) if is_anywhere else one.parts
        for part in parts:
            batch = batches.setdefault(part.shard, Batch(part.shard, part.slot, [], []))
            batch.commands.append(part.args)
            batch.places.append(place)
            place += 1
        merges.append((one.merge, range(place - len(parts), place)))
    if not commands:
        batches[home.shard] = Batch(home.shard, home.slot, [], [])
    return Divided([batches[shard] for shard in sorted(batches)], merges)


def _is_anywhere(command: Args, planned: Plan) -> bool:
    """Whether any shard answers it alike: it joins the others."""
    spec = lookup(command[0])
    return (
        len(planned.parts) == 1
        and spec.split != "cursor"
        and not (has_arity(spec, command) and key_positions(command))
    )


def _plan(command: Args, slots: SlotMap, by_shard: bool, *, is_first: bool) -> Plan:
    if is_first and command[0] == _GUARD and len(command) > 2 and len(command) % 2:
        return _plan_guard(command, slots)
    return plan(command, slots, by_shard=by_shard)


def _plan_guard(command: Args, slots: SlotMap) -> Plan:
    """A check at the head stands at the head of each shard's part, for the keys there."""
    groups: dict[int, tuple[int, list[Any]]] = {}
    for at, slot in zip(range(1, len(command), 2), slots_of_keys(command[1::2]), strict=True):
        groups.setdefault(slots.shard_of[slot], (slot, []))[1].extend(command[at : at + 2])
    parts = tuple(Part(shard, slot, (_GUARD, *pairs)) for shard, (slot, pairs) in groups.items())
    return Plan(parts, lambda results: results[0])


def over_shards(
    route: LocalRoute | RouterRoute,
    divided: Divided,
    slots: SlotMap,
    deadline: Deadline,
    options: RequestOptions = NO_OPTIONS,
) -> Generator[Step, Any, list[Any]]:
    """Execute a cross-shard transaction: the commands' results, or for each the reason why none ran.

    Raises `CrossSlot` where writes are forwarded; `OutcomeUnknown`; `Unavailable` and the like (nothing was
    executed); `NotReplicated`, `NotDurable` (it was).
    """
    if slots.forwarded or divided.batches[-1].shard >= MAX_DECISION_SHARDS:
        raise cross_slot("a transaction")
    if max(len(batch.commands) for batch in divided.batches) > MAX_TRANSACTION_COMMANDS:
        raise LimitExceeded(
            f"a cross-shard transaction can have at most {MAX_TRANSACTION_COMMANDS} commands for each shard"
        )
    attempt = 0
    while True:
        attempt += 1
        coordinator = _Coordinator(route, divided, deadline, options)
        results = yield from coordinator.steps()
        if results is not None:
            return results
        until = time.monotonic() + retry_delay(attempt) * random.random()
        if until >= deadline.at:
            raise coordinator.failure or Unavailable(
                "the shards could not be locked in time; nothing was executed"
            )
        yield Receive(until)


class _Coordinator:
    """One attempt at a transaction."""

    def __init__(
        self, route: LocalRoute | RouterRoute, divided: Divided, deadline: Deadline, options: RequestOptions
    ) -> None:
        self._route, self._divided, self._deadline = route, divided, deadline
        self._batches = divided.batches
        self._token = secrets.randbits(63) | 1
        self._only_reads = all(
            command[0] in READ_ONLY for batch in self._batches for command in batch.commands
        )
        self._options = options.for_reads if self._only_reads else options.for_writes
        self.failure: ShmcacheError | None = None
        """Why it may succeed another time."""

    def steps(self) -> Generator[Step, Any, list[Any] | None]:
        """Results; None if nothing was done and it may be tried again. Raises ShmcacheError."""
        results: list[list[Any]] = []
        until = self._deadline
        for number, batch in enumerate(self._batches):
            found = yield from self._prepare(batch, until)
            refusal = found if not isinstance(found, list) else _refusal(found)
            if refusal is not None:
                yield from self._abandon(self._batches[: number + 1])
                return self._refused(refusal)
            assert isinstance(found, list)
            results.append(found)
            if number == 0:
                # Longer than the first shard waits for the decision the others need not be asked.
                until = Deadline(
                    min(self._deadline.at, time.monotonic() + TRANSACTION_LEASE_MS / 1000),
                    self._deadline.timeout,
                )
        if self._only_reads:
            # All of them were held at one moment, if the first was until now.
            outcomes = yield from self._abandon(self._batches)
            return self._divided.merged(results) if outcomes[0] is True else None
        if not (yield from self._decide()):
            return None
        return self._divided.merged(results)

    def _refused(self, refusal: ShmcacheError) -> list[Any] | None:
        if isinstance(refusal, Moved):
            self._route.forget()
        if isinstance(refusal, ResponseError):
            return [refusal] * len(self._divided.merges)
        if not isinstance(refusal, Unavailable | CacheTimeout) or isinstance(refusal, OutcomeUnknown):
            raise refusal
        self.failure = refusal
        return None

    def _prepare(self, batch: Batch, until: Deadline) -> Generator[Step, Any, list[Any] | ShmcacheError]:
        """Results of a part that is prepared, or why it is not."""
        flags = request_flags(batch.commands, only_reads=self._only_reads)
        arguments = {
            "flags": flags,
            "options": self._options,
            "payload": encode_commands(batch.commands),
            "decider": self._batches[0].shard,
        }
        (outcome,) = yield from self._call("prepare", [batch], until, **arguments)
        if isinstance(outcome, ShmcacheError):
            return outcome
        is_prepared, data = outcome
        if not data:
            return Unavailable("the shards could not be locked; nothing was executed")
        results = decode_results(data)
        if is_prepared and len(results) == len(batch.commands):
            return results
        return next(
            (result for result in results if isinstance(result, ShmcacheError)),
            ProtocolError("a shard did not prepare the transaction and gave no reason"),
        )

    def _decide(self) -> Generator[Step, Any, bool]:
        """Commit everywhere. False if the first shard has aborted the transaction. Raises ShmcacheError."""
        first, *others = self._batches
        (outcome,) = yield from self._call(
            "decide", [first], self._deadline, shards=[batch.shard for batch in others], options=self._options
        )
        if isinstance(outcome, ShmcacheError) or outcome[0] is None:
            raise _unknown() from (outcome if isinstance(outcome, ShmcacheError) else None)
        is_committed, is_to_wait = outcome
        if not is_committed:
            yield from self._abandon(others)
            return False
        # The first shard does not keep the others waiting for its disk or replicas: that is asked for now.
        asked = [first, *others] if is_to_wait else others
        outcomes = yield from self._call(
            "commit", asked, self._deadline, decider=first.shard, options=self._options
        )
        failure = next((outcome for outcome in outcomes if isinstance(outcome, ShmcacheError)), None)
        if failure is not None and not isinstance(failure, Unavailable | CacheTimeout):
            raise failure
        if failure is not None or any(outcome is not True for outcome in outcomes):
            raise _unknown() from failure
        return True

    def _abandon(self, batches: Sequence[Batch]) -> Generator[Step, Any, list[Any]]:
        """Give up what may be prepared, whether it is or not; for each whether it was held until now."""
        until = Deadline(
            min(self._deadline.at, time.monotonic() + TRANSACTION_LEASE_MS / 1000), self._deadline.timeout
        )
        return (yield from self._call("abandon", batches, until))

    def _call(
        self, call: str, batches: Sequence[Batch], until: Deadline, **arguments: Any
    ) -> Generator[Step, Any, list[Any]]:
        """A control call to the shards of these batches: results or errors."""
        payload = encode_control(call, {"token": self._token, **arguments})
        requests = [Request(batch.shard, batch.slot, frames.CONTROL, payload) for batch in batches]
        yield from exchange(self._route, requests, until)
        return [
            decode_results(request.outcome)[0] if isinstance(request.outcome, bytes) else request.outcome
            for request in requests
        ]


def _refusal(results: list[Any]) -> ShmcacheError | None:
    """A result that says that the shard was the wrong one to ask."""
    return next((result for result in results if isinstance(result, Moved | ReadOnly)), None)


def _unknown() -> OutcomeUnknown:
    return OutcomeUnknown(
        "a worker or its reply was lost during the commit; the transaction may or may not have been executed"
    )


def flush_steps(
    route: LocalRoute | RouterRoute,
    database: int,
    deadline: Callable[[], Deadline],
    options: RequestOptions = NO_OPTIONS,
) -> Generator[Step, Any, None]:
    """FLUSHDB, some keys at a time. `deadline` gives that of each step."""
    cursor = 0
    while True:
        cursor, keys = yield from _scan_steps(route, database, cursor, deadline(), options)
        if keys:
            yield from command_steps(route, ("UNLINK", *keys), deadline(), options)
        if not cursor:
            return


def swap_steps(
    route: LocalRoute | RouterRoute, first: int, second: int, deadline: Callable[[], Deadline]
) -> Generator[Step, Any, None]:
    """SWAPDB: each key gets the name that it has in the other database, some keys of a shard at a time."""
    places: dict[bytes, set[int]] = {}
    for database in (first, second):
        cursor = 0
        while True:
            cursor, keys = yield from _scan_steps(route, database, cursor, deadline(), NO_OPTIONS)
            for key in keys:
                places.setdefault(bare(key), set()).add(database)
            if not cursor:
                break
    found, slots = list(places.items()), route.write_slots
    for at in range(0, len(found), _SWAP_KEYS):
        batches: dict[int, Batch] = {}
        for key, where in found[at : at + _SWAP_KEYS]:
            slot = slot_of_key(key)
            batch = batches.setdefault(slots.shard_of[slot], Batch(slots.shard_of[slot], slot, [], []))
            batch.commands += _swap_key(key, where, first, second, slots)
        requests = [
            batch_request(batch, NO_OPTIONS, slots.tag, with_reads=False, transaction=True)
            for batch in batches.values()
        ]
        yield from exchange(route, requests, deadline())
        for result in (result for request in requests for result in batch_results(request)):
            # Another client may have deleted the key meanwhile.
            if isinstance(result, ShmcacheError) and _GONE not in str(result):
                raise result


def _scan_steps(
    route: LocalRoute | RouterRoute, database: int, cursor: int, deadline: Deadline, options: RequestOptions
) -> Generator[Step, Any, tuple[int, list[bytes]]]:
    scan = ("SCAN", cursor, "MATCH", DATABASE_PREFIXES[database] + b"*", "COUNT", _SCAN_KEYS)
    found, keys = yield from command_steps(route, scan, deadline, options)
    return int(found), keys


def _swap_key(key: bytes, where: set[int], first: int, second: int, slots: SlotMap) -> Iterator[Args]:
    """What changes the places of a key that is in one of the databases, or in both."""
    one, other = DATABASE_PREFIXES[first] + key, DATABASE_PREFIXES[second] + key
    if len(where) == 1:
        yield ["MOVE", one, second] if first in where else ["MOVE", other, first]
        return
    shard = slots.shard_of[slot_of_key(key)]
    names = (b"%bSWAPDB %d %b" % (DATABASE_PREFIXES[first], number, key) for number in count())
    spare = next(name for name in names if slots.shard_of[slot_of_key(name)] == shard)
    yield ["RENAME", one, spare]
    yield ["RENAME", other, one]
    yield ["RENAME", spare, other]
