"""MULTI, EXEC, DISCARD, WATCH, UNWATCH."""

import asyncio
import contextlib
import time
from itertools import groupby
from typing import Any, Final, NamedTuple

from ...client.exchange import Deadline
from ...client.legacy import Divided, over_shards
from ...client.session import Batch
from ...client.transactions import divide
from ...errors import CommandFailed, OutOfMemory, ResponseError, ShardFull, ShmcacheError
from ...limits import RESP_QUEUED_COMMANDS_MAX, RESP_TIMEOUT_S
from ...protocol import frames
from ...protocol.commands import SlotMap, request_flags, slot_of_key
from ...protocol.database_keys import leave
from ...protocol.databases import bare
from ...protocol.scripts import Requester, for_caller
from ...protocol.subcommands import SUBCOMMANDS, full_name
from . import monitoring, watching
from .arguments import word
from .databases import WHOLE, number_of, of_whole, read_keys, stands_alone, stored_keys
from .groups import Group, refusal
from .replies import NIL_ARRAY, NO_REPLY, Several
from .rows import Row, answers, unknown, wrong_arity, wrong_part
from .shapes import shaped
from .subscriber import CHANGES, change, release

OWN_KEYS_MAX: Final = 1_000
"""Of a client that writes more at once, some are told although they are its own (loops.py)."""
_OF_SCRIPTS: Final = {"FUNCTION": frozenset({"DELETE", "DUMP", "FLUSH", "LIST", "LOAD", "RESTORE"}), "SCRIPT": frozenset({"EXISTS", "FLUSH", "LOAD"})}
"""What the shards do of these, so that the commands behind them find it done."""
_FOR_FIRST_SHARD: Final = WHOLE.union(_OF_SCRIPTS)
_MAY_NOT_WAIT: Final = {
    "MONITOR": CommandFailed("ERR", "MONITOR isn't allowed for DENY BLOCKING client"),
    "SSUBSCRIBE": CommandFailed("ERR", "SSUBSCRIBE isn't allowed for a DENY BLOCKING client"),
}
"""Redis queues them and refuses them in their turn."""
_FULL: Final = ResponseError("OOM", "command not allowed when used memory > 'maxmemory'.")


class Queued(NamedTuple):
    """A command that waits for EXEC."""

    row: Row
    args: list[Any]
    database: int

    @property
    def is_of_shards(self) -> bool:
        """Whether it belongs to what the shards do, in its turn; the others are answered when that is done."""
        return self.row.handler is None or self.stands_alone or (self.row.name in _OF_SCRIPTS and word(self.args[1]) in _OF_SCRIPTS[self.row.name])

    @property
    def denies_oom(self) -> bool:
        """Whether the command, or its subcommand, is refused at the memory limit."""
        parts = SUBCOMMANDS.get(self.row.name, {})
        part = parts.get(word(self.args[1])) if parts and len(self.args) > 1 else None
        return "denyoom" in (part or self.row).flags

    @property
    def stands_alone(self) -> bool:
        return stands_alone(self.row.name, self.database)


class Transaction:
    """Commands between MULTI and EXEC."""

    __slots__ = ("commands", "database", "is_broken", "size_bytes")

    def __init__(self, database: int) -> None:
        self.commands: list[Queued] = []
        self.size_bytes = 0
        """Of their words."""
        self.database = database
        """That the next command is for: SELECT counts from its place on."""
        self.is_broken = False


class Collected:
    """Where the results of a group go."""

    def __init__(self, loop: asyncio.AbstractEventLoop, connection: Any = None) -> None:
        """`connection`: whose group it is."""
        self.future: asyncio.Future[list[Any]] = loop.create_future()
        self.connection = connection

    def take(self, results: list[Any]) -> None:
        if not self.future.done():
            self.future.set_result(results)


def queue(client: Any, row: Row | None, args: list[Any]) -> Any:
    """Take a command into the transaction of a connection; the reply."""
    transaction: Transaction = client.transaction
    if row is not None and row.name == "EXEC":
        # It has arguments; it ends the transaction all the same.
        client.transaction = None
        watching.forget(client)
        client.refresh()
        return ResponseError("EXECABORT", f"Transaction discarded because of: {wrong_arity('exec').message}")
    error: Exception | None = None
    if row is None:
        error = unknown(args)
    elif not row.takes(args):
        error = client.gateway.refuses(row, args, wrong_arity(row.name))
    elif part_error := wrong_part(row.name, args):
        error = part_error
    elif "no_multi" in row.flags:
        error = CommandFailed("ERR", "Command not allowed inside a transaction")
    elif client.gateway.node is not None and (read_only := client.gateway.node.queue_refusal(row, args)):
        error = client.gateway.refuses(row, args, read_only)
    elif client.gateway.is_full() and Queued(row, args, transaction.database).denies_oom:
        error = client.gateway.refuses(row, args, _FULL)
    elif len(transaction.commands) >= RESP_QUEUED_COMMANDS_MAX:
        error = CommandFailed("ERR", f"a transaction can have at most {RESP_QUEUED_COMMANDS_MAX} commands")
    if error is not None:
        transaction.is_broken = True
        return error
    assert row is not None
    transaction.commands.append(Queued(row, args, transaction.database))
    transaction.size_bytes += sum(map(len, args))
    if row.name == "SELECT":
        # One that is wrong says so in its turn.
        with contextlib.suppress(CommandFailed):
            transaction.database = number_of(args[1])
    return "QUEUED"


@answers("MULTI")
def multi(client: Any, args: list[bytes]) -> Any:
    if client.transaction is not None:
        raise CommandFailed("ERR", "MULTI calls can not be nested")
    client.transaction = Transaction(client.database)
    client.refresh()
    return "OK"


@answers("DISCARD")
def discard(client: Any, args: list[bytes]) -> Any:
    if client.transaction is None:
        raise CommandFailed("ERR", "DISCARD without MULTI")
    client.transaction = None
    watching.forget(client)
    client.refresh()
    return "OK"


@answers("WATCH")
async def watch(client: Any, args: list[bytes]) -> Any:
    if client.transaction is not None:
        raise CommandFailed("ERR", "WATCH inside MULTI is not allowed")
    if client.watched is None:
        client.watched = watching.Watched(client.gateway)
    await client.watched.add(args[1:])
    return "OK"


@answers("UNWATCH")
def unwatch(client: Any, args: list[bytes]) -> Any:
    watching.forget(client)
    return "OK"


@answers("EXEC")
async def execute(client: Any, args: list[bytes]) -> Any:
    transaction, watched = client.transaction, client.watched or {}
    if transaction is None:
        raise CommandFailed("ERR", "EXEC without MULTI")
    is_touched = bool(watched) and client.watched.is_touched()
    client.transaction = None
    watching.forget(client)
    client.refresh()
    if transaction.is_broken:
        raise ResponseError("EXECABORT", "Transaction discarded because of previous errors.")
    gateway = client.gateway
    if gateway.is_full() and any(one.denies_oom for one in transaction.commands):
        raise ResponseError("EXECABORT", f"Transaction discarded because of: {_FULL.code} {_FULL.message}")
    if is_touched:
        return NIL_ARRAY
    # Its slots are to be those of the route.
    gateway.attachment()
    refused = _refused(client, transaction)
    engine = [
        one._replace(args=_signed(client, one))
        for at, one in enumerate(transaction.commands)
        if one.is_of_shards and at not in refused
    ]
    if any(_is_turn(gateway, one) for one in engine):
        found = await _by_turns(client, engine, watched)
        return NIL_ARRAY if found is None else await _answered(client, transaction, iter(found), refused)
    commands = [one.args for one in engine]
    guarded, divided = _divided(gateway, commands, watched)
    unguarded = {key: stamp for key, stamp in watched.items() if key not in guarded}
    if unguarded and await watching.stamps(gateway, list(unguarded)) != list(unguarded.values()):
        return NIL_ARRAY
    results: list[Any] = []
    tracking = client.tracking
    read = [key for one in engine for key in read_keys(one.database, one.row, one.args)] if tracking is not None and tracking.wants() else []
    if tracking is not None:
        tracking.caching = None
    gateway.tracking.remember(read, client)
    if engine:
        guard = watching.guard(guarded)
        checked = [guard, *commands] if guard else commands
        written = _own_keys(client, engine) if len(divided.batches) == 1 else []
        if 0 < len(written) <= OWN_KEYS_MAX:
            (batch,) = divided.batches
            results = await tracking.own.together(client, batch.shard, batch.slot, checked, written, guarded=guard is not None)
        else:
            results = await run_divided(gateway, checked, divided, client)
        if read:
            gateway.tracking.look_again(read, tracking)
        if guard:
            if watching.is_conflict(results[0]):
                return NIL_ARRAY
            results = results[1:]
        results = [monitoring.without_calls(gateway, args, result) for args, result in zip(commands, results, strict=False)]
        if (error := refusal(results)) is not None:
            raise error
        if all(isinstance(result, OutOfMemory | ShardFull) for result in results):
            # The transaction was discarded, so PUBLISH and the gateway's other commands in it do not run either.
            return results[:1] * len(transaction.commands)
    return await _answered(client, transaction, iter(results), refused)


def _signed(client: Any, one: Queued) -> list[Any]:
    """The command as it goes to a shard."""
    args, gateway = [one.row.name, *one.args[1:]], client.gateway
    if one.stands_alone:
        return for_caller(args, Requester(database=one.database)) if gateway.slots.reaches else args
    signed: list[Any] = gateway.guard.signed(client, one.row, args, one.database)
    return signed


def _own_keys(client: Any, engine: list[Queued]) -> list[bytes]:
    """What the transaction may write, if its client is not to be told of its own changes."""
    if client.tracking is None or not client.tracking.no_loop or any(one.stands_alone for one in engine):
        return []
    writes = (one for one in engine if "write" in one.row.flags)
    return list(dict.fromkeys(key for one in writes for key in stored_keys(one.database, one.row, one.args)))


def _refused(client: Any, transaction: Transaction) -> dict[int, ShmcacheError]:
    """Commands, by their places, that the client's user may give no longer: its rules have changed meanwhile."""
    if not client.restricted:
        return {}
    refusal = client.gateway.guard.refusal
    # Rights are for keys as clients name them.
    found = ((at, refusal(client, row, list(map(bare, args)), "multi")) for at, (row, args, _) in enumerate(transaction.commands))
    return {at: error for at, error in found if error is not None}


def _divided(gateway: Any, commands: list[list[Any]], watched: dict[bytes, int]) -> tuple[dict[bytes, int], Divided]:
    """A transaction by shards, and the watched keys that the check at its head is for. Raises CrossSlot."""
    slots: SlotMap = gateway.slots
    if not commands:
        return {}, Divided([], [])
    guard = watching.guard(watched)
    if guard is None or slots.reaches or not slots.forwarded:
        return watched, _by_shards([guard, *commands] if guard else commands, slots)
    # A primary of an earlier release takes one shard's message: a check for its keys goes with it.
    divided = _by_shards(commands, slots)
    guarded = {key: stamp for key, stamp in watched.items() if slots.shard_of[slot_of_key(key)] == divided.batches[0].shard}
    guard = watching.guard(guarded)
    return guarded, _by_shards([guard, *commands], slots) if guard else divided


def _by_shards(commands: list[list[Any]], slots: SlotMap) -> Divided:
    """As `divide`; the first shard carries out what concerns whole databases, the script cache or the libraries."""
    if not slots.reaches or _FOR_FIRST_SHARD.isdisjoint([command[0] for command in commands]):
        return divide(commands, slots, by_shard=True)
    places = list(range(len(commands)))
    return Divided([Batch(0, slots.slot_of[0], [*commands], places)], [(None, [place]) for place in places])


def _is_turn(gateway: Any, one: Queued) -> bool:
    """Whether a command is a turn of its own: only where no worker coordinates all shards (workers of an earlier release, here or at the primary)."""
    return not gateway.slots.reaches and (one.stands_alone or (one.row.name in _OF_SCRIPTS and gateway.slots.shards > 1))


async def _by_turns(client: Any, engine: list[Queued], watched: dict[bytes, int]) -> list[Any] | None:
    """The results of a transaction in which whole databases are emptied or exchanged, or scripts loaded: that is no part of a message, but comes between what stands before it and what
    follows, each of them all or nothing. None if a watched key was changed. Raises ShmcacheError.
    """
    gateway = client.gateway
    turns = [(alone, list(some)) for alone, some in groupby(engine, key=lambda one: _is_turn(gateway, one))]
    # What cannot be divided refuses all, before anything is done.
    divided = [None if alone else _by_shards([one.args for one in some], gateway.slots) for alone, some in turns]
    if watched and await watching.stamps(gateway, list(watched)) != list(watched.values()):
        return None
    results: list[Any] = []
    for (_, some), parts in zip(turns, divided, strict=True):
        if parts is not None:
            commands = [one.args for one in some]
            found = await run_divided(gateway, commands, parts, client)
            results += [monitoring.without_calls(gateway, args, result) for args, result in zip(commands, found, strict=True)]
            continue
        for row, args, database in some:
            try:
                results.append(await (row.handler(client, args) if row.handler is not None else of_whole(gateway, database, args)))
            except ShmcacheError as error:
                results.append(error)
    return results


async def run_divided(gateway: Any, commands: list[list[Any]], divided: Divided, client: Any = None) -> list[Any]:
    """The results of the shards' part: one message in one shard's lane, else in two phases. Raises ShmcacheError."""
    if len(divided.batches) > 1:
        lanes = gateway.lanes
        found: list[Any] = await lanes.run(over_shards(gateway.route, divided, gateway.slots, Deadline.after(RESP_TIMEOUT_S)))
        lanes.commands += len(commands)
        await gateway.settled()
        return found
    (batch,) = divided.batches
    flags = frames.TRANSACTION | request_flags(commands, only_reads=False)
    if not WHOLE.isdisjoint([command[0] for command in commands]):
        # The worker does that, not the engine.
        flags |= frames.SCRIPTS
    collected = Collected(gateway.loop, client)
    gateway.lanes.add_group(batch.shard, Group(batch.slot, commands, flags, collected))
    return await collected.future


async def _answered(client: Any, transaction: Transaction, results: Any, refused: dict[int, ShmcacheError]) -> Any:
    """The reply to EXEC. One that tells of new subscriptions is sent here: their messages come behind it."""
    if not any(one.row.name in CHANGES for one in transaction.commands):
        return await _assembled(client, transaction, results, refused)
    try:
        replies = await _assembled(client, transaction, results, refused)
        # CLIENT REPLY OFF does not concern what is told of subscriptions.
        client.push(Several(reply for reply in replies if isinstance(reply, Several)) if client.muted else replies)
    finally:
        release(client)
    return NO_REPLY


async def _assembled(client: Any, transaction: Transaction, results: Any, refused: dict[int, ShmcacheError]) -> list[Any]:
    """The replies in order: the shard's, and those that the gateway gives itself."""
    replies: list[Any] = []
    for at, one in enumerate(transaction.commands):
        row, args, _ = one
        if at in refused:
            replies.append(refused[at])
            continue
        if one.is_of_shards:
            replies.append(shaped(client.resp, row.name, args, leave(row.name, next(results))))
            continue
        assert row.handler is not None
        begun = time.perf_counter_ns()
        try:
            if row.name in _MAY_NOT_WAIT:
                raise _MAY_NOT_WAIT[row.name]
            value = change(client, args) if row.name in CHANGES else row.handler(client, args)
            found = await value if row.is_async else value
            replies.append(Several() if found is NO_REPLY else found)
        except ShmcacheError as error:
            replies.append(error)
        client.gateway.calls.note(full_name(row.name, args), time.perf_counter_ns() - begun, failed=isinstance(replies[-1], ShmcacheError))
    return replies
