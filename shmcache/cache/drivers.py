"""How the cache's coroutines reach the server, call loads and wait: all in which threads and asyncio differ."""

import contextlib
import contextvars
import math
import sys
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine, Iterable, Sequence
from functools import cached_property, partial
from importlib import import_module
from inspect import isawaitable
from itertools import count
from types import CoroutineType
from typing import TYPE_CHECKING, Any, Final

from .._engine import Reader
from ..client.core import NOT_READ, ClientCore
from ..client.routing.exchange import Steps
from ..client.routing.routes import LocalRoute
from ..client.transport.turns import end_turn
from ..errors import (
    DataError,
    OutcomeUnknown,
    ShmcacheError,
    Unavailable,
    WrongSet,
)
from ..limits import CACHE_BATCH_KEYS, CACHE_POLL_S, DROPPED_REPAIR_S, OUTAGE_REVISIT_S, OUTAGE_REVISIT_WAIT_S
from ..protocol.commands import SlotMap
from ..protocol.connections.plain_sockets import is_monkey_patched
from ..protocol.threads import Latch
from ..protocol.wire.slot_owners import SlotOwners
from .arguments import tag_key
from .background import Command, Running, start_thread
from .background import run as run
from .loading import exits
from .near import note_sent
from .outages.marks import has_only_copy, mark_keys
from .outages.outage import UNREACHED, is_outage, probe, slots_of
from .outages.repair import repair_key, repair_overflow
from .replica_sets.acks import (
    client_for,
    depends_on_server,
    in_cluster,
    is_replicated,
    is_standalone,
    node_of,
)
from .replica_sets.sets import SetClient, key_of, owners_of, set_clients
from .state import State, pipeline_of, system_ms, uncounted

if TYPE_CHECKING:
    import asyncio

    from ..client import aio

Job = Callable[[], Coroutine[Any, Any, None]]
_READS: Final = frozenset({"GET", "GETSTAMP", "GETRANGE", "EXISTS", "PTTL"})


def plain_result(returned: Any) -> Any:
    """Raises DataError if a load has returned a coroutine to a caller that cannot await it."""
    if type(returned) is CoroutineType:
        returned.close()
        raise DataError("the load is a coroutine function: use shmcache.aio.Cache")
    return returned


def _execute(commands: Sequence[Command], transaction: bool, client: ClientCore) -> Any:
    return pipeline_of(client, commands, transaction).execute(raise_on_error=transaction)


def failed_at(results: Sequence[Any]) -> list[int]:
    """The positions of errors. It is quick if there are none."""
    if len(results) == 1:
        return [0] if isinstance(results[0], ShmcacheError) else []
    if not any(issubclass(kind, ShmcacheError) for kind in set(map(type, results))):
        return []
    return [at for at, result in enumerate(results) if isinstance(result, ShmcacheError)]


def _checked(results: Iterable[Any]) -> list[Any]:
    """Raises the first error among them."""
    found = list(results)
    if failed := failed_at(found):
        raise found[failed[0]]
    return found


class Driver(ABC):
    _suspends = False
    """Whether the client's results are awaitables."""

    def __init__(self, state: State) -> None:
        self.state = state

    @property
    @abstractmethod
    def client(self) -> ClientCore: ...

    @abstractmethod
    async def result(self, returned: Any) -> Any:
        """The value of what the client, or a load, has returned."""

    @abstractmethod
    async def join(self, flight: Latch, seconds: float) -> None:
        """Wait until it is done, or so long."""

    @abstractmethod
    def spawn(self, job: Job, ended: Callable[[], None], until: float) -> None:
        """Run it in the background, with a copy of the caller's context. `ended` is called in any case.

        `close` and the end of the program wait for it, at most `until` (monotonic).
        """

    def node(self) -> dict[object, object]:
        return node_of(self.client)

    @property
    def owners(self) -> SlotOwners | None:
        """None unless this driver has reached a cluster with several replica sets."""
        return owners_of(self.client)

    def primary_reader(self) -> Reader | None:
        """The reader of shared memory, if a read there sees what a write would find.

        A replica lags, a cluster node may have been deposed, and a dropped write leaves an outdated value.
        """
        client = self.client
        is_current = (native := client._primary) is not None and native.is_current
        return client._values if is_current and not self.state.is_degraded else None

    def begin_wait(self, wait_ms: int) -> int:
        """How much of this time the next command may wait at the server."""
        return wait_ms

    async def persist(self, attempt: Job, until: float) -> None:
        """Run the body of a spawned job, which the end of the program is not to cut short before `until`."""
        await attempt()

    async def call(self, *command: Any, wait_ms: int = 0) -> Any:
        """One command, which may wait so long at the server."""
        if self.state.is_degraded and (answers := await self._answered_here([command])):
            return _checked(answers.values())[0]
        return await self.send(command, wait_ms=wait_ms)

    async def batch(self, commands: Sequence[Command], *, transaction: bool = False) -> list[Any]:
        """Several commands; the first error is raised. Those of a transaction have the same key."""
        if len(commands) < 2:
            return [await self.call(*commands[0])] if commands else []
        if not transaction:
            return _checked(await self.each(commands))
        if self.state.is_degraded:
            _checked((await self._answered_here(commands)).values())
        return await self._ask(partial(_execute, commands, True), commands)  # type: ignore[no-any-return]

    async def each(self, commands: Sequence[Command]) -> list[Any]:
        """The result or the ShmcacheError of each command, so that a shard that is down fails only its own."""
        if len(commands) == 1 and not self.state.is_degraded:
            try:
                return [await self.send(commands[0])]
            except ShmcacheError as error:
                return [error]
        results: list[Any] = []
        for at in range(0, len(commands), CACHE_BATCH_KEYS):
            part = commands[at : at + CACHE_BATCH_KEYS]
            results += await self._each(part) if self.state.is_degraded else await self._pipeline(part)
            if self.state.outage.down is not None:
                # Commands for healthy shards stay unsent if the timeout has passed while another shard was awaited.
                unsent = [place for place in range(at, len(results)) if type(results[place]) is Unavailable]
                for place, result in zip(unsent, await self._each([commands[one] for one in unsent]), strict=True):
                    results[place] = result
        return results

    async def persevere(self, commands: Sequence[Command], *, transaction: bool = False) -> tuple[list[Any], bool]:
        """As `batch`, for commands that the client does not repeat although that is harmless here.

        With replicas they are repeated while their outcome is unknown. Returns their results, and whether they were.
        """
        if not is_replicated(self.client):
            return await self.batch(commands, transaction=transaction), False
        _checked((await self._answered_here(commands)).values())
        attempts, sent = 0, list(map(uncounted, commands))

        def send(client: ClientCore) -> Any:
            nonlocal attempts
            attempts += 1
            return pipeline_of(client, sent, transaction).execute(timeout=until - time.monotonic())

        until = time.monotonic() + self.state.timeout
        return await self._ask(send, commands, repeats_until=until), attempts > 1

    async def give_way(self) -> None:  # noqa: B027
        """After an answer from shared memory, for which the caller may ask again at once."""

    async def catch_up(self) -> None:
        """At a forwarding replica: make this client's reads see all writes that the primary has so far."""
        if is_standalone(self.client):
            return
        deadline = self.client._deadline(None)
        for attempt in count(1):
            try:
                for target in set_clients(self.client):
                    slots = slots_of(target.client)
                    if slots is not None and slots.forwarded:
                        await self._catch_up(target, slots)
                return
            except WrongSet as error:
                if self.client._session.is_pinned:
                    raise
                session = self.client._session
                await self._drive(session.follow_steps(error, deadline, attempt, session.used_routes()))

    async def refresh(self) -> None:
        """In a cluster: learn the present owners of the slots."""
        if in_cluster(self.client) and not self.client._session.is_pinned:
            await self._drive(self.client._session.refresh_steps(self.client._deadline(None)))

    async def _drive(self, steps: Steps) -> None:
        await self._ask(lambda client: client._drive(steps))

    async def _catch_up(self, target: SetClient, slots: SlotMap) -> None:
        _checked(await self._ask(lambda _: probe(target, slots, range(slots.shards), self.state.timeout)))
        if (late_writes := target.client._route.late_writes).is_pending:
            late_writes.add_all_slots()

    async def open(self, key: bytes) -> None:
        """Connect to the key's set."""
        is_sharded = self.owners is not None
        await self.state.outage.revisit([key], self.client)
        await self._raise_if(self.state.outage.error_for(key if is_sharded else None))
        await self._ask(lambda client: client.open(), [("GET", key)] if is_sharded else ())

    async def open_all(self) -> None:
        """Connect to every set."""
        await self.state.outage.revisit([None], self.client)
        await self._raise_if(self.state.outage.error_for_all())
        await self._ask(lambda client: client.open())
        if self.owners is not None:
            for target in set_clients(self.client):
                await self.result(target.client.open())  # type: ignore[attr-defined]

    async def _raise_if(self, error: Unavailable | None) -> None:
        if error:
            await self.give_way()
            raise error

    async def _each(self, commands: Sequence[Command]) -> list[Any]:
        answers = await self._answered_here(commands)
        sent = iter(await self._pipeline([command for at, command in enumerate(commands) if at not in answers]))
        return [answers[at] if at in answers else next(sent) for at in range(len(commands))]

    async def _answered_here(self, commands: Sequence[Command]) -> dict[int, Any]:
        """Results, by position, of the commands that are not to be sent: their shard is down, or they would read
        the old value of a dropped write. That value is deleted before any other command may meet it.
        """
        outage, dropped, answers = self.state.outage, self.state.dropped, dict[int, Any]()
        keys = list(map(key_of, commands))
        await outage.revisit(keys, self.client)
        if dropped.is_pending:
            await self._share_repair()
        for at, (command, key) in enumerate(zip(commands, keys, strict=True)):
            is_hidden = key is not None and dropped.hides(key)
            if error := outage.error_for_all() if key is None else outage.error_for(key):
                answers[at] = error if is_hidden or command[0] not in _READS else self._read_locally(command, error)
            elif key is None or not is_hidden:
                continue
            elif command[0] in _READS and not self.state.raises_when_down and key not in dropped.expiries:
                answers[at] = None
            else:
                try:
                    await repair_key(self.send, dropped, key)
                    if dropped.overflow_has(key):
                        await repair_overflow(self.send, dropped, self.node)
                except ShmcacheError as failure:
                    answers[at] = failure
        return answers

    def _read_locally(self, command: Command, otherwise: ShmcacheError) -> Any:
        """Shared memory needs no worker."""
        try:
            result = self.client._read_now(uncounted(command))
        except ShmcacheError as error:
            return error
        self.state.follow(self.client)
        return otherwise if result is NOT_READ else result

    async def send(self, *commands: Command, wait_ms: int = 0) -> Any:
        """As `repair.Send`, whatever is down or dropped."""
        if len(commands) > 1:
            return (await self._ask(partial(_execute, commands, True), commands))[-1]
        (command,), state, client, began = commands, self.state, self.client, time.monotonic()
        try:
            sender = client if is_standalone(client) else await self._sender(client, commands)
            timeout = state.timeout + wait_ms / 1000 if wait_ms else state.timeout
            result = sender._run_scan(command, timeout) if command[0] == "SCAN" else sender._unchecked_run(uncounted(command), timeout)
            if self._suspends:
                result = await result
        except UNREACHED as error:
            await self.note_unreached(error, began, commands)
            raise
        finally:
            note_sent(commands)
        state.follow(client)
        return result

    async def _pipeline(self, commands: Sequence[Command]) -> list[Any]:
        began = time.monotonic()
        try:
            if len(commands) < 2:
                return [await self.send(command) for command in commands]
            sent = list(map(uncounted, commands))
            results: list[Any] = await self._ask(partial(_execute, sent, False), commands)
        except ShmcacheError as error:
            return [error] * len(commands)
        if failed := [at for at in failed_at(results) if isinstance(results[at], UNREACHED)]:
            await self.note_unreached(results[failed[0]], began, [commands[at] for at in failed])
        return results

    async def _ask(self, send: Callable[[Any], Any], commands: Sequence[Command] = (), *, repeats_until: float = 0) -> Any:
        state, client, began = self.state, self.client, time.monotonic()
        try:
            sender = client if is_standalone(client) else await self._sender(client, commands)
            result = await (self._repeat(send, sender, repeats_until) if repeats_until else self.result(send(sender)))
        except UNREACHED as error:
            await self.note_unreached(error, began, commands)
            raise
        finally:
            note_sent(commands)
        state.follow(client)
        return result

    async def _sender(self, client: ClientCore, commands: Sequence[Command]) -> ClientCore:
        if client._route.known is None and client._sets is None and any(map(depends_on_server, commands)):
            await self.result(client.open())  # type: ignore[attr-defined]
        return client_for(client, commands)

    async def _repeat(self, send: Callable[[Any], Any], client: ClientCore, until: float) -> Any:
        unknown = None
        while unknown is None or time.monotonic() < until:
            try:
                return await self.result(send(client))
            except OutcomeUnknown as error:
                unknown = error
            except UNREACHED:
                if unknown is None:
                    raise
                break
        raise unknown

    async def note_unreached(self, error: Exception, began: float, commands: Sequence[Command]) -> None:
        self.state.follow(self.client)
        await self.state.outage.note(self.client, error, began, map(key_of, commands))

    def drop(self, names: Sequence[bytes], error: BaseException | None = None) -> bool:
        """A write of these keys has not reached the server, so their old values must not be read.

        Returns whether that is certain. A disk or another host may still have them when the marks are gone.
        """
        state, client = self.state, self.client
        is_marked = mark_keys(client, state.prefix, names)
        is_marked_here = is_marked and not is_replicated(client)
        if names and not is_marked_here and (error is None or is_outage(error)):
            # The worker that has to delete them may be on another host.
            tag_start = tag_key("", state.prefix)
            state.dropped.add(names, has_tags=not is_marked and any(name.startswith(tag_start) for name in names))
            self.start_repair()
        return not names or (is_marked_here and isinstance(route := client._route, LocalRoute) and has_only_copy(route.instance))

    def drop_ttl(self, name: bytes, life_ms: int) -> None:
        """A new TTL has not reached the server. The value must not outlive it, and stays if it would not anyway."""
        state = self.state
        left_ms = self._read_locally(("PTTL", name), Unavailable("the TTL is not in shared memory"))
        if life_ms == 0 or left_ms == -1 or (isinstance(left_ms, int) and left_ms > life_ms):
            self.drop([name])
        elif not isinstance(left_ms, int):
            state.dropped.add_expiry(name, system_ms(), life_ms)
            self.start_repair()

    def start_repair(self) -> None:
        if not (repairing := self.state.dropped.repairing):
            start_thread(partial(ThreadDriver(self.state).repair, repairing, self.state.closings), "repair", repairing)

    async def _share_repair(self) -> None:
        """The thread may get no time, so once a second a caller does a short part of its work."""
        self.start_repair()
        if (now := time.monotonic()) >= self.state.dropped.shared_at + OUTAGE_REVISIT_S and not self.state.outage.error_for(None):
            self.state.dropped.shared_at = now
            await self._repair_reachable(now + OUTAGE_REVISIT_WAIT_S)

    async def _repair_reachable(self, until: float) -> None:
        outage, dropped = self.state.outage, self.state.dropped
        with contextlib.suppress(ShmcacheError, OSError):
            outage.check()
            for name in dropped.versions.copy():
                if time.monotonic() < until and outage.error_for(name) is None:
                    await repair_key(self.send, dropped, name)
            if dropped.overflow_version and outage.down is None:
                await repair_overflow(self.send, dropped, self.node, until)


class ThreadDriver(Driver):
    """It blocks, and never suspends."""

    @cached_property
    def client(self) -> ClientCore:
        return self.state.client

    async def result(self, returned: Any) -> Any:
        return plain_result(returned)

    def begin_wait(self, wait_ms: int) -> int:
        # The client waits in native code. That would stop all greenlets, the holder and its renewals too.
        if is_monkey_patched():
            time.sleep(min(CACHE_POLL_S, wait_ms / 1000))
            return 0
        return wait_ms

    async def join(self, flight: Latch, seconds: float) -> None:
        flight.wait(seconds)

    def spawn(self, job: Job, ended: Callable[[], None], until: float) -> None:
        context, untrack = contextvars.copy_context(), exits.track(self.state, until)

        def work() -> None:
            try:
                context.run(run, job())
            finally:
                ended()
                untrack()

        self.state.pool.submit(work)

    def repair(self, repairing: Running, closings: int) -> None:
        """Delete the old values of dropped writes, for other processes too, until the cache is closed."""
        state = self.state
        try:
            while state.dropped.is_pending:
                time.sleep(DROPPED_REPAIR_S)
                if state.closings != closings:
                    return
                run(self._repair_reachable(math.inf))
        finally:
            repairing.clear()
        if state.dropped.is_pending:
            self.start_repair()


class LoopDriver(Driver):
    """Every cache has one, so asyncio is imported only in the methods that run in an event loop."""

    _suspends = True

    def __init__(self, state: State) -> None:
        super().__init__(state)
        self._local = threading.local()
        self._tasks: dict[asyncio.Task[None], float] = {}
        if "asyncio" in sys.modules:
            # Now, because the process may be unable to open files at its first call.
            import_module("..outages.guarded", __name__)

    @property
    def client(self) -> "aio.Client":
        """A client belongs to one event loop at a time, so each thread has its own."""
        client: aio.Client | None = getattr(self._local, "client", None)
        if client is None:
            from .outages.guarded import AsyncCacheClient

            client = self._local.client = AsyncCacheClient(self.state.url, **self.state.client_options)
            client._route.late_writes, client._outage = self.state.late_writes, self.state.outage
        return client

    async def result(self, returned: Any) -> Any:
        return await returned if isawaitable(returned) else returned

    async def join(self, flight: Latch, seconds: float) -> None:
        import asyncio

        done = (loop := asyncio.get_running_loop()).create_future()
        if flight.must_wait(partial(loop.call_soon_threadsafe, done.cancel)):
            await asyncio.wait([done], timeout=seconds)

    async def _answered_here(self, commands: Sequence[Command]) -> dict[int, Any]:
        answers = await super()._answered_here(commands)
        if answers:
            await self.give_way()
        return answers

    async def give_way(self) -> None:
        if self.client._channels.owes_a_turn():
            await end_turn()

    async def persist(self, attempt: Job, until: float) -> None:
        await exits.outlast_cancellation(attempt, until)

    def spawn(self, job: Job, ended: Callable[[], None], until: float) -> None:
        import asyncio

        task = asyncio.create_task(job(), name="shmcache refresh")
        self._tasks[task] = until
        task.add_done_callback(self._tasks.pop)
        task.add_done_callback(lambda _: ended())

    async def close(self) -> None:
        """Finish this loop's refreshes, and end its connections."""
        import asyncio

        loop, own = asyncio.get_running_loop(), asyncio.current_task()
        tasks = {task: until for task, until in self._tasks.copy().items() if task.get_loop() is loop and task is not own}
        for task, until in tasks.items():
            await asyncio.wait([task], timeout=max(0, until - time.monotonic()))
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        await self.client.close()
