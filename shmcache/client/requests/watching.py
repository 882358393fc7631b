"""WATCH across a failover, and across a repeated transaction. No I/O."""

import contextlib
from typing import Any, NamedTuple

from ...errors import OutcomeUnknown, ResponseError, ShmcacheError, WatchError
from ...protocol.wire import frames
from ..routing.exchange import Deadline, Route, Send, Steps
from .session import Session


class Watch(NamedTuple):
    """The cluster as it was when a pipeline watched its first key."""

    route: Route
    """Of the keys' replica set."""
    epoch: int | None
    epochs: dict[str, int]
    """Of all sets."""

    def epoch_at(self, session: Session) -> int | None:
        """The epoch that the session's set must still have."""
        if session.route is self.route:
            return self.epoch
        # The keys have moved with their stamps. A failover in either set still fails the watch.
        return self.epochs.get(session.set_name, -1) if self.route.set_epoch == self.epoch else -1


def guarded_steps(route: Route, epoch: int | None, deadline: Deadline, steps: Steps) -> Steps:
    """Run the `steps` of a transaction whose keys were watched in `epoch`. Raises WatchError, OutcomeUnknown.

    A failover fails the watch: what was read since may be lost, while the new primary still has the watched
    versions.
    """
    answer: Any = None
    with contextlib.closing(steps):
        while True:
            try:
                step = steps.send(answer)
            except StopIteration as end:
                results = end.value
                break
            is_transaction = type(step) is Send and step.header[1] & frames.TRANSACTION
            if is_transaction and epoch not in (None, route.set_epoch):
                raise _failure("The primary changed during WATCH.", deadline)
            answer = yield step
    if isinstance(results[0], OutcomeUnknown):
        raise results[0]
    if isinstance(results[0], ResponseError) and results[0].code == "ABORTED":
        raise _failure("Watched variable changed.", deadline)
    return results


def _failure(text: str, deadline: Deadline) -> ShmcacheError:
    """Callers retry after a WatchError, so it must mean that nothing was executed."""
    if deadline.has_doubt:
        return OutcomeUnknown(
            "the transaction was sent, but no reply arrived; it may or may not have been executed"
        )
    return WatchError(text)
