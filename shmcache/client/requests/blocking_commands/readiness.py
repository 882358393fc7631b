"""A wait at the workers until a key is ready for a blocking command or a lock. No I/O.

The wait consumes nothing: the caller tries its command afterwards (docs/internals/leases.md).
"""

import math
import os
import time
from collections.abc import Iterable
from typing import Any, Final

from ....errors import ReadOnly, ShmcacheError
from ....limits import CLIENT_POLL_FIRST_S, CLIENT_POLL_LAST_S, CLIENT_TURN_MS, CLIENT_WAIT_S_MAX
from ....protocol.commands import Args, slot_of_key
from ....protocol.connections.plain_sockets import is_monkey_patched
from ...routing.exchange import Deadline, Receive, Request, Steps, exchange
from ...routing.routes import AnyRoute
from ..arguments import plain
from ..batches import Batch, batch_request, batch_results
from ..databases import entered
from ..options import RequestOptions
from ..retry import only_result

Condition = tuple[Any, ...]
"""A key and the words after UNTIL, such as `("jobs", "EXISTS")`."""
_UNREPLICATED: Final = RequestOptions(ack=0)


class Readiness:
    """The waits of one call.

    Where workers cannot wait (a read-only replica, a full table of waiters), and in
    greenlets, a wait is a short sleep: `poll_s`, or a pause that grows to CLIENT_POLL_LAST_S.
    """

    def __init__(
        self,
        route: AnyRoute,
        database: int,
        conditions: Iterable[Condition],
        poll_s: float | None = None,
    ) -> None:
        self._route = route
        self._leases: list[Args] = []
        for key, *words in dict.fromkeys(map(plain, conditions)):
            lease = ("LEASE", key, os.urandom(12), CLIENT_TURN_MS, "UNTIL", *words)
            self._leases.append(entered(database, lease) if database else lease)
        self._poll_s = CLIENT_POLL_FIRST_S if poll_s is None else poll_s
        self._poll_s_max = CLIENT_POLL_LAST_S if poll_s is None else poll_s
        self.is_read_only: bool | None = None
        """Whether the instance refused the last wait as a replica; None until it has answered one."""
        self.is_in_vain = False
        """Whether the workers answered the last wait, and no key was ready."""

    def is_at(self, route: AnyRoute) -> bool:
        return route is self._route

    def wait(self, seconds: float) -> Steps:
        """Return when a condition holds or after `seconds`, and possibly sooner."""
        started = time.monotonic()
        # A native wait would stop all greenlets.
        polls = is_monkey_patched()
        wait_ms = 0 if polls else math.ceil(min(seconds, CLIENT_WAIT_S_MAX) * 1000)
        if (yield from self._ask(wait_ms)):
            return
        # Sleep only if the workers have not waited.
        now = time.monotonic()
        # Other greenlets stood still during the round trip, so they get at least as much time.
        until = min(
            now + max(self._poll_s, now - started) if polls else started + self._poll_s, started + seconds
        )
        if polls or now < min(until, started + wait_ms / 1000):
            self._poll_s = min(2 * self._poll_s, self._poll_s_max)
            yield Receive(until)

    def _ask(self, wait_ms: int) -> Steps:
        """Wait at the worker of each key until one answers. Returns whether a key is ready."""
        deadline = Deadline.after(wait_ms / 1000 + CLIENT_WAIT_S_MAX)
        self.is_in_vain = False
        try:
            yield from self._route.prepare(deadline)
        except ShmcacheError:
            # The caller's next command reports it.
            return False
        requests = [self._request((*lease, "WAIT", wait_ms)) for lease in self._leases]
        yield from exchange(self._route, requests, deadline, until_first=wait_ms > 0)
        if parked := [one for one in requests if one.outcome is None and one.sent_to and one.number]:
            yield from self._withdraw(parked)
        answers = [self._is_ready(one) for one in requests if one.outcome is not None]
        self.is_in_vain = set(answers) == {False}
        return any(answers)

    def _withdraw(self, parked: list[Request]) -> Steps:
        """End waits, so that they take no turn from other clients, and collect their replies."""
        leaves = []
        for request in parked:
            _, key, holder, *_ = request.commands[0]
            leaves.append(self._request(("LEAVE", key, 0, "HOLDER", holder)))
            # If it has to be sent again, it does not wait.
            request.waits_until = time.monotonic()
        yield from exchange(self._route, [*parked, *leaves], Deadline.after(CLIENT_WAIT_S_MAX))

    def _request(self, args: Args) -> Request:
        slot = slot_of_key(args[1])
        return batch_request(Batch(self._route.slots.shard_of[slot], slot, [args], []), _UNREPLICATED, 0)

    def _is_ready(self, request: Request) -> bool | None:
        """None if the wait failed."""
        try:
            reply = only_result(batch_results(request))
        except ShmcacheError as error:
            if isinstance(error, ReadOnly) or isinstance(request.outcome, bytes):
                self.is_read_only = isinstance(error, ReadOnly)
            return None
        self.is_read_only = False
        return bool(reply[0] == "READY")
