"""Planning again after the slot map has changed: by a role change, or a restart with other workers."""

from collections.abc import Generator
from typing import Any

from ..errors import Unavailable
from ..protocol.commands import SlotMap
from .exchange import Deadline, Step
from .routes import LocalRoute, RouterRoute, pause


def is_outdated(
    route: LocalRoute | RouterRoute, slots: SlotMap, deadline: Deadline, *, writes: bool = True
) -> Generator[Step, Any, bool]:
    """Fetch the slot map, and tell whether it differs from `slots`."""
    route.forget()
    yield from route.prepare(deadline)
    return (route.write_slots if writes else route.slots).tag != slots.tag


def await_new_map(
    route: LocalRoute | RouterRoute, slots: SlotMap, deadline: Deadline, *, writes: bool
) -> Generator[Step, Any, None]:
    """A request planned with `slots` was refused. Raises Unavailable if no other map comes in time.

    A replica learns the map of its primary only with the next handshake.
    """
    attempt = 0
    while not (yield from is_outdated(route, slots, deadline, writes=writes)):
        attempt += 1
        error = Unavailable(f"the slot map of {route.where} is changing; not executed")
        yield from pause(attempt, deadline, error)
