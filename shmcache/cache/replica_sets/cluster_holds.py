"""What keeps locks and permits across a failover or switchover (docs/internals/cluster.md)."""

import time
from collections.abc import Sequence
from typing import Any

from ...errors import CacheTimeout, ShmcacheError
from ...limits import LEASE_REMOTE_MS, LEASE_RENEW_MS, LOCK_CONFIRMATIONS_MAX, LOCK_WAIT_MS, PERMIT_CLUSTER_MS
from ...protocol.clock import real_seconds
from ...protocol.redaction import redacted
from ..background import Command, Renewal
from ..drivers import Driver
from ..loading.leases import LOAD
from ..state import State
from .acks import is_replicated, is_standalone
from .sets import writes_by_line


class LockRenewal(Renewal):
    def __init__(self, renew: Command, ttl_ms: int) -> None:
        super().__init__([renew], ttl_ms / 5000)

    def note(self, results: Sequence[Any]) -> bool:
        return isinstance(results[0], ShmcacheError)


async def confirm_lock(driver: Driver, renew: Command, ttl_ms: int) -> int | None:
    """The fencing token, once the standby has the lock; None if the caller is not its holder.

    A read cannot tell this: it may be answered by a former primary, or by a replica that lags.
    """
    name, holder = renew[1:3]
    for _ in range(LOCK_CONFIRMATIONS_MAX):
        began = time.monotonic()
        (_, found), _ = await driver.persevere([renew, ("GETSTAMP", name)], transaction=True)
        if found is None or found[0] != holder:
            return None
        if (time.monotonic() - began) * 2000 < ttl_ms:
            return int(found[1])
    raise CacheTimeout(
        f"confirming the lock {redacted(name)} takes more than half of its ttl, {ttl_ms / 1000:g} s"
    )


class PermitRenewal(Renewal):
    """It also reclaims the permit from a new primary or worker, which knows no permits."""

    def __init__(
        self, state: State, name: bytes, holder: bytes, most: int, ttl_ms: int | None, token: int, at: float
    ) -> None:
        super().__init__([], min(LEASE_RENEW_MS, ttl_ms / 3 if ttl_ms else LEASE_RENEW_MS) / 1000)
        self._state, self._name, self._holder, self._most, self._ttl_ms = state, name, holder, most, ttl_ms
        self._leave = ("LEAVE", name, 0, "HOLDER", holder)
        self._is_lost = self._is_released = False
        self._confirmed = token, at
        """The last token, and when the request for it was sent, by `real_seconds`."""
        self._sent_at = at

    def _reclaim(self, *, is_direct: bool) -> Command:
        """A failover can make this host the primary, whose workers notice the end of this process."""
        remote_ms = PERMIT_CLUSTER_MS if is_replicated(self._state.client) else LEASE_REMOTE_MS
        lease = "LEASE", self._name, self._holder, self._ttl_ms or (LOCK_WAIT_MS if is_direct else remote_ms)
        return (*lease, "PERMITS", self._most, "RECLAIM", "DETAIL")

    def _confirm(self, reply: Sequence[Any], sent_at: float) -> bool:
        """Whether the holder has a permit now. One with a new token may have been another holder's."""
        token, confirmed_at = self._confirmed
        is_late = len(reply) > 2 and reply[1] != token and (real_seconds() - confirmed_at) * 1000 > reply[2]
        if reply[0] != LOAD or is_late:
            self._is_lost = True
        if reply[0] == LOAD:
            self._confirmed = reply[1], sent_at
        return bool(reply[0] == LOAD)

    def due_commands(self) -> Sequence[Command]:
        self._sent_at = real_seconds()
        return [self._reclaim(is_direct=writes_by_line(self._state.client, [self._name]))]

    def note(self, results: Sequence[Any]) -> bool:
        if isinstance(results[0], ShmcacheError):
            return True
        if not self._is_released and not self._confirm(results[0], self._sent_at):
            self._state.renewals.remove(self)
        elif self._is_released and results[0][0] == LOAD and results[0][1] != self._confirmed[0]:
            # Only a new token can be from after the release, which this LEAVE must not overtake.
            self._state.renewals.withdraw([self._leave])
        return False

    async def _check(self, driver: Driver) -> bool:
        command, sent_at = self._reclaim(is_direct=False), real_seconds()
        return self._confirm(await driver.call(*command), sent_at)

    async def release(self, driver: Driver) -> bool:
        """Whether the permit was held until now."""
        try:
            if self._is_lost:
                self._state.renewals.withdraw([self._leave])
                return False
            # After a pause, the renewal thread may have reclaimed the permit, and not yet have the reply.
            if is_standalone(driver.client) and real_seconds() - self._confirmed[1] < 2 * self.every_s:
                self._is_released = True
                if await driver.call(*self._leave):
                    return not self._is_lost
            # LEAVE cannot tell: it finds nothing at a new primary, or when it is sent again.
            is_held = await self._check(driver)
        finally:
            # Not earlier: `note` would withdraw the permit, and that LEAVE could overtake the check.
            self._is_released = True
        if is_held:
            await driver.call(*self._leave)
        return not self._is_lost
