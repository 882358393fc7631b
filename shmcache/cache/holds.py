"""Locks and semaphores. A lock is a key, so it outlives a worker; a semaphore's permit is a lease."""

import math
import os
import threading
import weakref
from abc import ABC, abstractmethod
from typing import Final, NamedTuple, Self

from ..client.transport.turns import running_asyncio
from ..errors import (
    DataError,
    LockError,
    LockLost,
    LockTimeout,
    OutcomeUnknown,
    ReadOnly,
    ShmcacheError,
)
from ..limits import (
    LEASE_REMOTE_MS,
    LEASE_RENEW_MS,
    LOCK_TTL_S_MIN,
    LOCK_WAIT_MS,
    PERMIT_CLUSTER_MS,
    PERMIT_TTL_S_MAX,
)
from ..protocol.clock import real_seconds
from ..protocol.interrupts import Block, watched_exit
from ..protocol.redaction import redacted
from ..protocol.threads import Latch
from .arguments import Key, Seconds, key_bytes, milliseconds
from .background import Command, Renewal
from .drivers import Driver, run
from .encoding import reserved
from .encoding.values import envelope_of
from .loading.leases import LOAD, new_holder
from .near import catch_up
from .outages.outage import is_outage
from .replica_sets.acks import is_replicated
from .replica_sets.cluster_holds import LockRenewal, PermitRenewal, confirm_lock
from .replica_sets.sets import writes_by_line

_QUEUE_FULL_PAUSE_S: Final = 0.05


class _Hold(NamedTuple):
    holder: bytes
    token: int
    renewal: Renewal
    owner: object
    pid: int


def _owner() -> object:
    """The task or thread that runs."""
    return asyncio.current_task() if (asyncio := running_asyncio()) else threading.get_ident()


class _Guard(ABC):
    """For `with` and `async with`. Threads and tasks may share one."""

    _new_holder = staticmethod(new_holder)

    def __init__(self, threads: Driver, loops: Driver, name: bytes, timeout: Seconds | None) -> None:
        self._threads, self._loops, self._state = threads, loops, threads.state
        self.name = name
        self._timeout_ms = math.inf if timeout is None else milliseconds(timeout, "timeout")
        self._holds: list[_Hold] = []
        self._blocks: dict[int, Block] = {}
        """See `watched_exit`."""

    @abstractmethod
    async def _try(self, driver: Driver, holder: bytes, wait_ms: int) -> tuple[int, Renewal] | None:
        """The token and what keeps it, if it is to be had within that time."""

    @abstractmethod
    def _withdrawal(self, holder: bytes) -> list[Command]:
        """After these commands the holder neither waits nor holds."""

    @abstractmethod
    async def _give_back(self, driver: Driver, hold: _Hold) -> None: ...

    def _own(self, block: Block | None = None) -> _Hold:
        holds = self._holds[::-1]
        if len(holds) == 1:
            return holds[0]
        if not holds:
            raise LockError(f"lock or semaphore {redacted(self.name)} is not held", self.name)
        owner = _owner()
        own = [hold for hold in holds if block and hold.renewal.block == block] or [hold for hold in holds if hold.owner == owner]
        return (own or holds)[0]

    def _wait_ms(self, blocking: bool, timeout: Seconds | None) -> float:
        """The arguments of `acquire` as a time. -1 is no limit, as in `threading`."""
        if not blocking:
            if timeout not in (None, -1):
                raise DataError("acquire takes no timeout with blocking=False")
            return 0
        return self._timeout_ms if timeout is None else math.inf if timeout == -1 else milliseconds(timeout, "timeout")

    async def _enter(self, driver: Driver) -> Self:
        if not await self._acquire(driver, self._timeout_ms, self._blocks.pop(threading.get_ident(), None)):
            raise LockTimeout(f"lock or semaphore {redacted(self.name)} could not be acquired within {self._timeout_ms / 1000:g} s", self.name)
        return self

    async def _acquire(self, driver: Driver, timeout_ms: float, block: Block | None = None) -> bool:
        # The first try does not wait, so that a server that is down is told after the cache's timeout.
        holder, began, wait_ms = self._new_holder(), real_seconds(), 0
        hold, asked_at = None, began
        try:
            while (taken := await self._try(driver, holder, wait_ms)) is None:
                left_ms = timeout_ms - (real_seconds() - began) * 1000
                if left_ms < 1:
                    return False
                if wait_ms and (real_seconds() - asked_at) * 2000 < wait_ms:
                    await driver.join(Latch(), min(_QUEUE_FULL_PAUSE_S, left_ms / 1000))
                wait_ms, asked_at = driver.begin_wait(int(min(left_ms, LOCK_WAIT_MS))), real_seconds()
            hold = _Hold(holder, *taken, _owner(), os.getpid())
            if block is not None and (statement := block()) is not None:
                hold.renewal.block = weakref.ref(statement, self._end_block)
            self._holds.append(hold)
            self._state.renewals.add(hold.renewal)
            # The new holder reads what the former one has written.
            await driver.catch_up()
            catch_up()
        except BaseException:
            self._abandon(holder, hold)
            raise
        return True

    def _end_block(self, block: Block) -> None:
        """A `with` statement has ended while its renewal exists: a signal has made Python skip `__exit__`, or has ended it early."""
        for hold in self._holds.copy():
            if hold.renewal.block is block and hold.pid == os.getpid():
                self._abandon(hold.holder, hold)

    def _abandon(self, holder: bytes, hold: _Hold | None) -> None:
        """After an interruption: the renewal thread frees whatever the holder has."""
        self._state.renewals.withdraw(self._withdrawal(holder))
        if hold is not None:
            self._state.renewals.remove(hold.renewal)
            self._forget(hold)

    def _forget(self, hold: _Hold) -> bool:
        """False if another thread has released it first."""
        try:
            self._holds.remove(hold)
        except ValueError:
            return False
        return True

    async def _release(self, driver: Driver, error: object, block: Block | None = None) -> None:
        hold = self._own(block)
        try:
            while not self._forget(hold):
                hold = self._own()
            if hold.pid != os.getpid():
                return
            self._state.renewals.remove(hold.renewal)
            await self._give_back(driver, hold)
        except ShmcacheError as failure:
            if is_outage(failure):
                self._abandon(hold.holder, hold)
            # The block's own exception says more.
            if error is None:
                raise
        except BaseException:
            if hold.pid == os.getpid():
                self._abandon(hold.holder, hold)
            raise

    def __enter__(self) -> Self:
        return run(self._enter(self._threads))

    @watched_exit
    def __exit__(self, error: object, *_: object, block: Block | None = None) -> None:
        run(self._release(self._threads, error, block))

    async def __aenter__(self) -> Self:
        return await self._enter(self._loops)

    @watched_exit
    async def __aexit__(self, error: object, *_: object, block: Block | None = None) -> None:
        await self._release(self._loops, error, block)


class _BlockingGuard(_Guard):
    def acquire(self, blocking: bool = True, timeout: Seconds | None = None) -> bool:
        """Return whether it was acquired.

        Wait up to `timeout` seconds: by default the object's own, -1 for no limit.
        """
        return run(self._acquire(self._threads, self._wait_ms(blocking, timeout)))

    def release(self) -> None:
        """Release it. Raise LockError if this object does not hold it, or LockLost if it ended early."""
        run(self._release(self._threads, None))


class _AsyncGuard(_Guard):
    async def acquire(self, blocking: bool = True, timeout: Seconds | None = None) -> bool:
        """Return whether it was acquired.

        Wait up to `timeout` seconds: by default the object's own, -1 for no limit.
        """
        return await self._acquire(self._loops, self._wait_ms(blocking, timeout))

    async def release(self) -> None:
        """Release it. Raise LockError if this object does not hold it, or LockLost if it ended early."""
        await self._release(self._loops, None)


class Lock(_Guard):
    """See `Cache.lock`."""

    _new_holder = staticmethod(reserved.new_lock_holder)

    def __init__(self, threads: Driver, loops: Driver, name: Key, ttl: Seconds, timeout: Seconds | None) -> None:
        super().__init__(threads, loops, key_bytes(name, threads.state.prefix + reserved.LOCK), timeout)
        self._ttl_ms = milliseconds(ttl, "ttl", LOCK_TTL_S_MIN)

    @property
    def token(self) -> int:
        """A fencing token: larger than that of every earlier holder."""
        return self._own().token

    async def _try(self, driver: Driver, holder: bytes, wait_ms: int) -> tuple[int, Renewal] | None:
        take = ("SET", self.name, holder, "NX", "PX", self._ttl_ms, "WAIT", wait_ms)
        renew = ("SET", self.name, holder, "IFEQ", holder, "PX", self._ttl_ms)
        # The key itself tells whether it was taken, also if a worker has died meanwhile.
        try:
            may_hold = await driver.call(*take, wait_ms=wait_ms)
        except OutcomeUnknown:
            may_hold = True
        if is_replicated(driver.client):
            token = await confirm_lock(driver, renew, self._ttl_ms) if may_hold else None
            if token is None and not wait_ms:
                self._refuse_value(await driver.call("GETSTAMP", self.name))
            return None if token is None else (token, LockRenewal(renew, self._ttl_ms))
        found = await driver.call("GETSTAMP", self.name)
        if found is None or found[0] != holder:
            self._refuse_value(found)
            return None
        return found[1], Renewal([renew], self._ttl_ms / 3000)

    def _refuse_value(self, found: tuple[bytes, int] | None) -> None:
        """Plain text at the lock's key may be another client's token. A value with an envelope is none."""
        if found is not None and envelope_of(found[0])[1]:
            raise reserved.collision(self.name[len(self._state.prefix) :])

    def _withdrawal(self, holder: bytes) -> list[Command]:
        return [("LEAVE", self.name, 0, "HOLDER", holder), ("DELEX", self.name, "IFEQ", holder)]

    async def _give_back(self, driver: Driver, hold: _Hold) -> None:
        (was_held,), is_repeated = await driver.persevere([("DELEX", self.name, "IFEQ", hold.holder)])
        if not was_held and not is_repeated:
            raise LockLost(f"lock {redacted(self.name)} expired or was deleted before it was released", self.name)


class Semaphore(_Guard):
    """See `Cache.semaphore`."""

    def __init__(self, threads: Driver, loops: Driver, name: Key, most: int, ttl: Seconds | None, timeout: Seconds | None) -> None:
        super().__init__(threads, loops, key_bytes(name, threads.state.prefix + b"limit:"), timeout)
        if type(most) is not int or most < 1:
            raise DataError(f"most must be a number of holders, 1 or more, not {most!r:.40}")
        self._most = most
        self._ttl_ms = None if ttl is None else milliseconds(ttl, "ttl", LOCK_TTL_S_MIN, PERMIT_TTL_S_MAX)

    async def _try(self, driver: Driver, holder: bytes, wait_ms: int) -> tuple[int, Renewal] | None:
        if not (is_direct := writes_by_line(driver.client, [self.name])):
            await driver.open(self.name)
            is_direct = writes_by_line(driver.client, [self.name])
        remote_ms = PERMIT_CLUSTER_MS if is_replicated(driver.client) else LEASE_REMOTE_MS
        hold_ms = self._ttl_ms or (LOCK_WAIT_MS if is_direct else remote_ms)
        lease, began = ("LEASE", self.name, holder, hold_ms), real_seconds()
        word, *rest = await driver.call(*lease, "PERMITS", self._most, "WAIT", wait_ms, wait_ms=wait_ms)
        if word == LOAD and (real_seconds() - began) * 1000 > min(LEASE_RENEW_MS, hold_ms // 3):
            # The grant may be old, if this process was stopped or its event loop was blocked.
            began = real_seconds()
            word, *rest = await driver.call(*lease, "RENEW", rest[0])
        if word != LOAD:
            return None
        return rest[0], PermitRenewal(self._state, self.name, holder, self._most, self._ttl_ms, rest[0], began)

    def _withdrawal(self, holder: bytes) -> list[Command]:
        return [("LEAVE", self.name, 0, "HOLDER", holder)]

    async def _give_back(self, driver: Driver, hold: _Hold) -> None:
        try:
            assert isinstance(hold.renewal, PermitRenewal)
            was_held = await hold.renewal.release(driver)
        except ReadOnly as error:
            raise LockLost(f"a permit of semaphore {redacted(self.name)} ended when its server became a replica", self.name) from error
        if not was_held:
            raise LockLost(f"a permit of semaphore {redacted(self.name)} expired, or was lost in a restart, before it was released", self.name)


class BlockingLock(Lock, _BlockingGuard):
    """The result of `Cache.lock`, for `with` or `async with`. Threads and tasks may share it."""


class AsyncLock(Lock, _AsyncGuard):
    """A lock of `shmcache.aio.Cache`."""


class BlockingSemaphore(Semaphore, _BlockingGuard):
    """The result of `Cache.semaphore`, for `with` or `async with`. Threads and tasks may share it."""


class AsyncSemaphore(Semaphore, _AsyncGuard):
    """A semaphore of `shmcache.aio.Cache`."""
