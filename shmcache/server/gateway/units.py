"""Executes the units that the port could not: after a refusal or a worker's end, or by forwarding.

The client's retry loop repeats what the workers refuse. The port turns the results into replies.
"""

from collections.abc import Collection
from functools import partial
from itertools import groupby
from typing import Any, Literal

from ..._engine import are_repeatable
from ...client.pubsub.hub import asking
from ...client.requests.batches import Batch
from ...client.requests.options import RequestOptions
from ...client.requests.retry import Planning
from ...client.requests.shards import ShardPlanner
from ...client.requests.transactions import TransactionPlanner
from ...client.routing.exchange import Request
from ...client.routing.policy import refusal_error, silence_error
from ...errors import (
    IN_MEMORY,
    CacheTimeout,
    CommandFailed,
    NotDurable,
    NotReplicated,
    OutcomeUnknown,
    ReadOnly,
    ResponseError,
    ShmcacheError,
    WrongSet,
)
from ...limits import RESP_HANDED_RESULT_BYTES, RESP_TIMEOUT_S
from ...protocol.commands import READ_ONLY, SCRIPTED, slot_of_key
from ...protocol.wire import codec
from . import blocking
from .attempts import Attempts
from .connection import Connection
from .replies import NotPrimary, error_line
from .rows import ROWS

Handed = tuple[bytes, bool, bool, bool, bytes | None, int | None]
"""Commands; whether they are a transaction, block, and were lost with their worker; the worker's refusal;
their slot, with `--resp-cluster`."""


class ReplySize(RequestOptions):
    """Tells workers how large the replies to reads, or to writes, may be."""

    def __init__(self, reply_bytes: int, kind: Literal["for_reads", "for_writes"]) -> None:
        super().__init__()
        vars(self)[kind] = codec.encode_options({"reply_bytes": reply_bytes})


class _Postponed(ShmcacheError):
    """The result of a unit that goes back to the port, because the client should first read its replies."""


class _Budget:
    """Bounds the results that Python collects for one connection."""

    def __init__(self) -> None:
        self.requests: list[Request] = []
        self._bytes = 0

    def add(self, result: Any) -> None:
        if isinstance(result, bytes | str):
            self._bytes += len(result)
        elif isinstance(result, Collection):
            for element in result.items() if isinstance(result, dict) else result:
                if self._bytes > RESP_HANDED_RESULT_BYTES:
                    break
                self.add(element)
        self._bytes += 1

    def count_replies(self) -> None:
        while self.requests:
            self.add(self.requests.pop().outcome)

    def is_spent(self) -> bool:
        return self._bytes > RESP_HANDED_RESULT_BYTES


class _Planner(ShardPlanner):
    """Begins no further wave once the budget is spent."""

    budget: _Budget

    def request(self, batch: Batch) -> Request:
        self.budget.requests.append(request := super().request(batch))
        return request

    def plan(self, units: list[Any], at_first: bool) -> Planning:
        self.budget.count_replies()
        if self.budget.is_spent():
            raise _Postponed
        return super().plan(units, at_first)


class Unit:
    def __init__(self, handed: Handed) -> None:
        payload, self.is_transaction, self.is_blocking, self.is_lost, refusal, self.slot = handed
        self.commands = codec.decode_commands(payload)
        self.refusal = None if refusal is None else codec.decode_error(refusal)
        self.writes = any(command[0] not in READ_ONLY for command in self.commands)
        self.result: Any = None
        self.is_done = False

    @property
    def is_plain(self) -> bool:
        """It can go in a pipeline."""
        return not (
            self.is_transaction or self.is_blocking or self.is_publish or self.commands[0][0] in SCRIPTED
        )

    @property
    def is_publish(self) -> bool:
        return bool(self.commands[0][0] == "SPUBLISH")


def _may_have_happened(error: Any) -> bool:
    is_in_memory = isinstance(error, NotDurable) and error.reason == IN_MEMORY
    return is_in_memory or isinstance(error, NotReplicated | OutcomeUnknown | CacheTimeout)


async def execute(client: Connection, handed: list[Handed]) -> list[tuple[bool, bytes] | None]:
    """For each unit: True and its results, False and its reply, or None if it is postponed."""
    units = [Unit(one) for one in handed]
    with client.gateway.guard.running(client, [command for unit in units for command in unit.commands]):
        return await _execute(client, units)


async def _execute(client: Connection, units: list[Unit]) -> list[tuple[bool, bytes] | None]:
    gateway = client.gateway
    gateway.keep_up()
    later = None
    for unit in reversed(units):
        # A read that is repeated would see the writes that came after it.
        error = later if not unit.writes else unit.refusal if _may_have_happened(unit.refusal) else None
        if unit.is_lost and not are_repeatable(unit.commands):
            error = silence_error(0, gateway.route.where, RESP_TIMEOUT_S, is_repeatable=False)
        elif unit.is_lost and not unit.writes and client.has_hung_up:
            error = CommandFailed(
                "ERR", "a worker has died, and the client has hung up, so the read is not repeated"
            )
        elif unit.writes:
            later = error or later
        unit.result, unit.is_done = error, error is not None
    # A pipeline may take several frames, and a cutover that ends between two would change the order on a key.
    cutovers = gateway.node.cutovers if gateway.node else None
    is_moving = cutovers is not None and (
        cutovers.is_expected or any(isinstance(unit.refusal, WrongSet) for unit in units)
    )
    waiting, budget = (unit for unit in units if not unit.is_done), _Budget()
    for is_plain, run in groupby(waiting, key=lambda unit: unit.is_plain and not is_moving):
        await (_plain if is_plain else _one_by_one)(client, list(run), budget)
    if gateway.settings.resp_cluster:
        for unit in units:
            await _redirect(client, unit)
    return [_outcome(client, unit) for unit in units]


async def _redirect(client: Connection, unit: Unit) -> None:
    """Give MOVED or CLUSTERDOWN to a unit that the node's role has kept from being executed."""
    results = unit.result if unit.is_transaction and isinstance(unit.result, list) else [unit.result]
    is_refused = bool(results) and all(isinstance(one, NotPrimary | ReadOnly) for one in results)
    if is_refused and not (unit.is_lost and unit.writes):
        commands = [(ROWS[command[0]], command) for command in unit.commands]
        unit.result = await client.gateway.redirected(client, results[0], commands)


async def _plain(client: Connection, units: list[Unit], budget: _Budget) -> None:
    """A lost frame may have had the command that kills its worker, so its units are repeated alone."""
    last_lost, at = max((at for at, unit in enumerate(units) if unit.is_lost), default=-1), 0
    # While a shard does not answer, each unit would wait for its own timeout.
    while at <= last_lost and not (at and _is_refusal(units[at - 1].result)):
        await _one_by_one(client, [units[at]], budget)
        at += 1
    if at < len(units):
        await _pipeline(client, units[at:], budget)


async def _pipeline(client: Connection, units: list[Unit], budget: _Budget) -> None:
    gateway = client.gateway
    commands = [tuple(unit.commands[0]) for unit in units]
    planner = _Planner(gateway.route, Attempts.of(gateway, client), gateway.write_options)
    planner.budget = budget
    try:
        results = await gateway.run(planner.steps(commands))
    except ShmcacheError as error:
        results = [error.with_traceback(None)] * len(units)
    budget.count_replies()
    for unit, result in zip(units, results, strict=True):
        unit.result = result
    if gateway.settings.resp_cluster:
        await _one_by_one(client, [unit for unit in units if isinstance(unit.result, WrongSet)], budget)
    if any(unit.writes for unit in units):
        # A frame may be refused for its writes (too few replicas, a full disk). Its reads are repeated.
        failed = [unit for unit in units if not unit.writes and _is_refusal(unit.result)]
        await _one_by_one(client, [unit for unit in failed if not _may_have_happened(unit.result)], budget)


def _is_refusal(result: Any) -> bool:
    return isinstance(result, ShmcacheError) and not isinstance(result, ResponseError)


async def _one_by_one(client: Connection, units: list[Unit], budget: _Budget) -> None:
    for unit in units:
        if budget.is_spent():
            unit.result = _Postponed()
        else:
            unit.result = await client.gateway.serve(client, unit.slot, partial(_attempt, client, unit))
            budget.add(unit.result)


async def _attempt(client: Connection, unit: Unit) -> Any:
    """Raises ShmcacheError."""
    first = unit.commands[0]
    if unit.is_blocking:
        was_recalled = isinstance(unit.refusal, ResponseError) and unit.refusal.code == "UNBLOCKED"
        return await blocking.wait(client, first, was_recalled=was_recalled)
    if unit.is_publish:
        return (await client.gateway.ask_hub(asking(tuple(first))))[0]
    attempts = Attempts.of(client.gateway, client, was_lost=unit.is_lost)
    if not unit.is_transaction:
        return await client.gateway.run_script(first, attempts)
    results = await transaction(client, unit.commands, attempts)
    if not results or not all(isinstance(one, WrongSet) for one in results):
        return results
    if first[0] == "CHECKSTAMP" and any(slot_of_key(key) != unit.slot for key in first[1::2]):
        # A watched key may have left, while the transaction's own slot stays.
        return [ResponseError("ABORTED", "a watched key has moved")] * len(results)
    return results[0]


def _outcome(client: Connection, unit: Unit) -> tuple[bool, bytes] | None:
    # A large result is freed as soon as it is encoded.
    result, unit.result = unit.result, None
    if isinstance(result, _Postponed):
        return None
    if isinstance(result, blocking.Withdrawn):
        return False, b""
    if unit.is_lost and unit.writes and (_is_refusal(result) or isinstance(result, ReadOnly)):
        result = refusal_error(result, may_have_happened=True)
    if isinstance(result, Exception) or unit.is_publish:
        return False, client.encode(result)
    if not unit.is_transaction:
        return True, codec.encode_results([result])
    if result and all(map(_is_refusal, result)):
        return False, client.encode(result[0])
    results = [ResponseError(*error_line(one).split(" ", 1)) if _is_refusal(one) else one for one in result]
    codes = {one.code if isinstance(one, ResponseError) else "" for one in results}
    is_aborted = bool(results) and (codes <= {"OOM", "NOSPACE"} or is_conflict(results[0]))
    return True, codec.encode_results([results[0] if is_aborted else "OK", *results])


def is_conflict(result: Any) -> bool:
    """Whether CHECKSTAMP has found a changed key."""
    return isinstance(result, ResponseError) and result.code == "ABORTED"


async def transaction(
    client: Connection, commands: list[list[Any]], attempts: Attempts | None = None
) -> list[Any]:
    """The results of a transaction. Raises ShmcacheError."""
    gateway = client.gateway
    planner = TransactionPlanner(
        gateway.route, attempts or Attempts.of(gateway, client), gateway.write_options
    )
    return list(await gateway.run(planner.steps(commands)))
