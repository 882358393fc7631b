"""Locks that processes share, with redis-py's interface: a key that only one can make, and only its maker may remove or prolong.

Each operation is a generator of calls to the client. The sync lock takes their results, the asyncio lock awaits them.
asyncio is imported where it is used, because it would slow the start of the sync client.
"""

import contextlib
import math
import os
import threading
import time
import weakref
from collections.abc import Awaitable, Coroutine, Generator
from functools import partial
from types import SimpleNamespace, TracebackType
from typing import TYPE_CHECKING, Any, Final, Self

from ..errors import (
    CacheTimeout,
    LockError,
    LockNotOwnedError,
    NotReplicated,
    OutcomeUnknown,
    ResponseError,
    ShmcacheError,
    Unavailable,
)
from ..limits import LOCK_CANCEL_WAIT_S
from ..protocol.clock import real_seconds
from ..protocol.interrupts import Block, watched_exit
from .requests.arguments import Key
from .requests.blocking_commands.readiness import Readiness

if TYPE_CHECKING:
    from asyncio import Task

_MS: Final = 1000


Calls = Generator[Any, Any, Any]
_tasks: set[Awaitable[Any]] = set()
"""An event loop refers to its tasks only weakly. Each ends within the timeouts of its commands."""


def _new_token() -> bytes:
    """`Cache.clear` recognises a lock by this form (`engine/reads/src/reserved.rs`)."""
    return b"shmlock" + os.urandom(9).hex()[:17].encode()


async def _start(work: Coroutine[Any, Any, Any]) -> "Task[Any]":
    """A task that outlasts the cancellation of its caller."""
    from .cancellation import start_lingering

    task = await start_lingering(work, "shmcache lock")
    _tasks.add(task)
    task.add_done_callback(_tasks.discard)
    return task


def _reported(error: Exception, may_be_done: bool) -> Exception:
    """After an attempt that may have run, an error must not tell the caller that it is safe to try again."""
    if may_be_done and isinstance(error, Unavailable | CacheTimeout):
        return OutcomeUnknown(f"the lock may or may not have been changed: {error}")
    return error


class LockCore:
    """A lock by its key, and who holds it."""

    def __init__(
        self,
        client: Any,
        name: Key,
        timeout: float | None = None,
        sleep: float = 0.1,
        blocking: bool = True,
        blocking_timeout: float | None = None,
        thread_local: bool = True,
        raise_on_release_error: bool = True,
    ) -> None:
        """See `Client.lock` for the arguments."""
        self.client, self.name, self.timeout, self.sleep = client._without_replicas(), name, timeout, sleep
        self.blocking, self.blocking_timeout, self.raise_on_release_error = blocking, blocking_timeout, raise_on_release_error
        self.local: Any = threading.local() if thread_local else SimpleNamespace()
        self.local.token = None
        self._blocks: dict[int, Block] = {}
        """See `watched_exit`."""
        self._watches: dict[Block | None, Block] = {}
        """By `with` statement, the reference whose callback frees the lock if `__exit__` has not."""

    @property
    def _token(self) -> bytes | None:
        return getattr(self.local, "token", None)

    def _writer(self) -> Calls:
        """The client for writes. In a cluster they wait for the standby, so that a failover keeps them."""
        client = self.client
        if client._route.known is None:
            yield client._drive(client._open_steps())
        is_plain = client._route.set_epoch is None or client._options.ack is not None
        return client if is_plain else client.with_options(ack="standby")

    def _may_repeat(self, error: object, began: float) -> bool:
        """Whether a write's outcome is open, and it may be tried again. The token tells what became of it."""
        client = self.client
        is_open = isinstance(error, OutcomeUnknown) or (isinstance(error, NotReplicated) and client._route.set_epoch is not None)
        return is_open and client._options.retry_writes and time.monotonic() < began + client.timeout

    def _attempt(self, writer: Any, mine: bytes, is_unique: bool) -> Calls:
        return self._try(writer, mine, is_unique)

    def _try(self, writer: Any, mine: bytes, is_unique: bool) -> Calls:
        """One attempt to take the lock. A token that is not unique may also be that of another holder."""
        try:
            return (yield from self._take(writer, mine, is_unique))
        except OutcomeUnknown:
            if is_unique:
                with contextlib.suppress(ShmcacheError):
                    yield from self._change("DEL", token=mine)
            raise

    def _take(self, writer: Any, mine: bytes, is_unique: bool) -> Calls:
        expiry = None if self.timeout is None else max(1, int(self.timeout * _MS))
        began, is_repeated = time.monotonic(), False
        while True:
            try:
                if not is_repeated:
                    return bool((yield writer.set(self.name, mine, nx=True, px=expiry)))
                holder = yield writer.set(self.name, mine, nx=True, px=expiry, get=True)
                break
            except ShmcacheError as error:
                if (self.client._route.set_epoch is None and not is_unique) or not self._may_repeat(error, began):
                    raise _reported(error, is_repeated) from error.__cause__
                is_repeated = True
        if holder not in (mine, mine.decode("utf-8", "replace")):
            return holder is None
        try:
            # The first attempt took the lock, and the pause has used up part of its time.
            return expiry is None or (yield from self._change("PEXPIRE", expiry, token=mine))
        except LockNotOwnedError:
            return False

    def _acquire(self, sleep: float | None, blocking: bool | None, blocking_timeout: float | None, token: str | bytes | None, unique: bytes) -> Calls:
        mine = unique if token is None else token.encode() if isinstance(token, str) else token
        pause = self.sleep if sleep is None else sleep
        most = self.blocking_timeout if blocking_timeout is None else blocking_timeout
        until = math.inf if most is None else real_seconds() + most
        readiness = None
        writer = yield from self._writer()
        while True:
            if (yield from self._attempt(writer, mine, token is None)):
                # A new object, by which `_forget` tells two holders with the same `token` apart.
                self.local.token = bytes(memoryview(mine))
                return True
            left = until - real_seconds()
            if not (self.blocking if blocking is None else blocking) or left <= 0:
                return False
            route = self.client._session.of_keys([self.name]).route
            if readiness is None or not readiness.is_at(route):
                readiness = Readiness(route, self.client._database, [(self.name, "MISSING")], pause)
            yield self.client._drive(readiness.wait(left))

    def _change(self, command: str, milliseconds: int | None = None, *, is_added: bool = False, token: bytes | None = None) -> Calls:
        """Run a command on the key if it is still this lock's. Raises LockError, LockNotOwnedError."""
        token = self._token if token is None else token
        if token is None:
            raise LockError("Cannot change a lock that is not held", self.name)
        writer = yield from self._writer()
        began, may_be_done = time.monotonic(), False
        words: list[Any] = []
        while True:
            try:
                found = yield self.client.get_stamped(self.name)
            except ShmcacheError as error:
                raise _reported(error, may_be_done) from error.__cause__
            if found is None or found[0] not in (token, token.decode("utf-8", "replace")):
                if may_be_done and command == "DEL":
                    return True
                raise LockNotOwnedError("The lock is no longer held: it expired, or was removed", self.name)
            if not may_be_done:
                left = (yield self.client.pttl(self.name)) if is_added else 0
                words = [command, self.name] if milliseconds is None else [command, self.name, milliseconds + max(0, left)]
            steps = writer.pipeline(transaction=True)
            steps.execute_command("CHECKSTAMP", self.name, found[1])
            steps.execute_command(*words)
            guard, done = yield steps.execute(raise_on_error=False)
            if isinstance(guard, ResponseError) and guard.code == "ABORTED":
                # Written in between: whose it is now is looked up again.
                continue
            if self._may_repeat(done, began):
                may_be_done = True
                continue
            if isinstance(done, Exception):
                raise _reported(done, may_be_done)
            return True

    def _release(self, token: bytes | None) -> Calls:
        """If its outcome is unknown, the token stays, so that the caller can release again."""
        try:
            yield from self._change("DEL", token=token)
        except LockNotOwnedError:
            self._forget(token)
            raise
        self._forget(token)

    def _forget(self, token: bytes | None) -> None:
        """Another task or thread that shares this object may have acquired it since the deletion."""
        if self.local.token is token:
            self.local.token = None

    def _extend(self, additional_time: float, replace_ttl: bool) -> Calls:
        if self.timeout is None:
            raise LockError("Cannot extend a lock with no timeout", self.name)
        return (yield from self._change("PEXPIRE", int(additional_time * _MS), is_added=not replace_ttl))

    def _reacquire(self) -> Calls:
        if self.timeout is None:
            raise LockError("Cannot reacquire a lock with no timeout", self.name)
        return (yield from self._change("PEXPIRE", int(self.timeout * _MS)))

    def _owned(self) -> Calls:
        found = yield self.client.get(self.name)
        token = self._token
        return token is not None and found in (token, token.decode("utf-8", "replace"))

    def _locked(self) -> Calls:
        return (yield self.client.get(self.name)) is not None


class Lock(LockCore):
    """A redis-py-style lock, from `Client.lock`. It is not renewed automatically."""

    def _run(self, calls: Calls) -> Any:
        result = None
        while True:
            try:
                result = calls.send(result)
            except StopIteration as end:
                return end.value

    def acquire(
        self, sleep: float | None = None, blocking: bool | None = None, blocking_timeout: float | None = None, token: str | bytes | None = None
    ) -> bool:
        """Try to acquire the lock and return whether it is held. Defaults come from `Client.lock`."""
        unique, block = _new_token(), self._blocks.pop(threading.get_ident(), None)
        try:
            if block is not None and (statement := block()) is not None:
                self._watches[block] = weakref.ref(statement, partial(self._end_block, block, unique, os.getpid()))
                del statement
            if self._run(self._acquire(sleep, blocking, blocking_timeout, token, unique)):
                return True
            self._watches.pop(block, None)
        except BaseException as error:
            self._watches.pop(block, None)
            if not isinstance(error, ShmcacheError):
                self._abandon(unique)
            raise
        return False

    def _end_block(self, block: Block, token: bytes, pid: int, _: Block) -> None:
        """A signal has made Python skip `__exit__`, or has ended it early."""
        del self._watches[block]
        if pid == os.getpid():
            self._abandon(token)

    def _abandon(self, token: bytes) -> None:
        """Free the lock of an interrupted caller. The first deletion may overtake that caller's last request."""
        with contextlib.suppress(ShmcacheError):
            for _ in range(2):
                self.client.execute_command("DELEX", self.name, "IFEQ", token, timeout=LOCK_CANCEL_WAIT_S)
        if self._token == token:
            self.local.token = None

    def release(self) -> None:
        """Release the lock.

        Raise LockError if it is not held, or LockNotOwnedError if it expired or was deleted.
        """
        self._run(self._release(self._token))

    def extend(self, additional_time: float, replace_ttl: bool = False) -> bool:
        """Add seconds to the lock's TTL, or with `replace_ttl` replace it. Raise the errors of `release`."""
        return bool(self._run(self._extend(additional_time, replace_ttl)))

    def reacquire(self) -> bool:
        """Reset the lock's TTL to its `timeout`. Raise the errors of `release`."""
        return bool(self._run(self._reacquire()))

    def owned(self) -> bool:
        """Return whether this thread holds the lock."""
        return bool(self._run(self._owned()))

    def locked(self) -> bool:
        """Return whether any client holds the lock."""
        return bool(self._run(self._locked()))

    def __enter__(self) -> Self:
        if not self.acquire():
            raise LockError("Unable to acquire lock within the time specified", self.name)
        return self

    @watched_exit
    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None, block: Block | None = None) -> None:
        try:
            self.release()
        except ShmcacheError as failure:
            self._watches.pop(block, None)
            if self.raise_on_release_error or not isinstance(failure, LockError):
                raise
        self._watches.pop(block, None)


class AsyncLock(LockCore):
    """A `Lock` of the asyncio client. All its methods are awaited."""

    _abandoned: bytes | None = None
    """The token of the last release that was cancelled."""

    def _attempt(self, writer: Any, mine: bytes, is_unique: bool) -> Calls:
        return (yield self._shielded_try(writer, mine, is_unique))

    async def _shielded_try(self, writer: Any, mine: bytes, is_unique: bool) -> bool:
        import asyncio

        attempt = await _start(self._run(self._try(writer, mine, is_unique)))
        try:
            return bool(await asyncio.shield(attempt))
        except asyncio.CancelledError:
            await self._abandon(mine, attempt)
            raise

    async def _abandon(self, token: bytes, attempt: Awaitable[Any] | None = None) -> None:
        """Free the lock of a cancelled caller, after the reply to its attempt: a deletion could overtake that."""
        import asyncio

        async def free() -> None:
            with contextlib.suppress(ShmcacheError):
                if attempt is None or await attempt:
                    await self._run(self._change("DEL", token=token))

        # The caller may close the client or the event loop next.
        await asyncio.wait([await _start(free())], timeout=LOCK_CANCEL_WAIT_S)

    async def _run(self, calls: Calls) -> Any:
        try:
            call = next(calls)
            while True:
                try:
                    result = await call
                except ShmcacheError as error:
                    call = calls.throw(error)
                else:
                    call = calls.send(result)
        except StopIteration as end:
            return end.value

    async def acquire(
        self, sleep: float | None = None, blocking: bool | None = None, blocking_timeout: float | None = None, token: str | bytes | None = None
    ) -> bool:
        """As `Lock.acquire`."""
        return bool(await self._run(self._acquire(sleep, blocking, blocking_timeout, token, _new_token())))

    async def release(self) -> None:
        """As `Lock.release`. If it is cancelled, the lock is still released."""
        import asyncio

        token = self._token
        try:
            await self._run(self._release(token))
        except LockNotOwnedError:
            if token is not self._abandoned:
                raise
        except asyncio.CancelledError:
            if token is not None:
                self._abandoned = token
                await self._abandon(token)
            raise

    async def extend(self, additional_time: float, replace_ttl: bool = False) -> bool:
        """As `Lock.extend`."""
        return bool(await self._run(self._extend(additional_time, replace_ttl)))

    async def reacquire(self) -> bool:
        """As `Lock.reacquire`."""
        return bool(await self._run(self._reacquire()))

    async def owned(self) -> bool:
        """As `Lock.owned`."""
        return bool(await self._run(self._owned()))

    async def locked(self) -> bool:
        """As `Lock.locked`."""
        return bool(await self._run(self._locked()))

    async def __aenter__(self) -> Self:
        if not await self.acquire():
            raise LockError("Unable to acquire lock within the time specified", self.name)
        return self

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        try:
            await self.release()
        except LockError:
            if self.raise_on_release_error:
                raise
