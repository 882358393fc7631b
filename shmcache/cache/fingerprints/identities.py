"""Numbers that tell apart the objects of one process whose contents do not, such as two connections.

The first object of a group has the number 0 in every process, so processes share its results.
"""

import contextlib
import gc
import os
import sys
import threading
import weakref
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from typing import Any, Final, Literal

from ...limits import FINGERPRINT_CACHE_ENTRIES, FINGERPRINT_IDENTITIES_MAX
from ...protocol import forks
from ...protocol.threads import locked

Numbering = Literal["ordinal", "reused", "random"]
"""ordinal: 0, 1, 2 ... until an object of the group has been freed, then random. Objects that come and go
belong to requests, and the n-th request of one process has nothing in common with that of another.
reused: the lowest number that no live object has. random: never shared with another process."""

_OLDEST_GENERATION: Final = 2
_PART_DEPTH: Final = 2


class _Reference:
    """Like a weak reference, for types that support none. `_sweep` clears it."""

    def __init__(self, target: object) -> None:
        self.target = target

    def __call__(self) -> object:
        return self.target


@dataclass(eq=False, repr=False)
class Identity:
    """Stands for a sequence of objects."""

    references: list[Callable[[], object]]
    number: str
    group: "_Group"
    first_seen: dict[int, tuple[str, bool] | None]
    """See `Describer.first_seen`."""
    content: str = ""
    """See `claim`."""

    def is_alive(self) -> bool:
        return all(reference() is not None for reference in self.references)


@dataclass
class _Group:
    identities: dict[tuple[int, ...], Identity] = field(default_factory=dict)
    has_lost_any: bool = False


_groups: dict[str, _Group] = {}
_overflow = _Group(has_lost_any=True)
_strong: weakref.WeakValueDictionary[int, _Reference] = weakref.WeakValueDictionary()
_lock = threading.RLock()


def _after_fork() -> None:
    global _lock
    _lock = threading.RLock()


forks.after_fork(_after_fork)


def _reference(target: Any) -> Callable[[], object]:
    with contextlib.suppress(TypeError):
        return weakref.ref(target)
    if _before_collection not in gc.callbacks:
        gc.callbacks.append(_before_collection)
    return _strong.setdefault(id(target), _Reference(target))


def _owned_parts(owners: list[object]) -> list[object]:
    """The objects that these refer to and nothing else does."""
    probe = _Reference([])
    parts = [probe.target, *gc.get_referents(*owners)]
    counts = [sys.getrefcount(part) for part in parts]
    return [part for part, count in zip(parts[1:], counts[1:], strict=True) if count == counts[0]]


def _holders(reference: _Reference) -> int:
    """The target's reference count, without its own parts: a sqlite3 connection has a cache that holds it."""
    count = sys.getrefcount(reference.target)
    if type(reference.target) in (list, dict):
        return count
    parts = [reference.target]
    for _ in range(_PART_DEPTH):
        parts = _owned_parts(parts)
        count -= sum(one is reference.target for one in gc.get_referents(*parts))
    return count


def _sweep() -> None:
    """Release the objects that only this module still refers to."""
    unused = _holders(_Reference([]))
    for address, reference in list(_strong.items()):
        if _holders(reference) <= unused:
            reference.target = None
            _strong.pop(address, None)


def _before_collection(phase: str, details: dict[str, int]) -> None:
    if phase == "start" and details["generation"] == _OLDEST_GENERATION:
        try:
            if _lock.acquire(blocking=False):
                _sweep()
        finally:
            # As in `locked`, nothing precedes the release. Python ignores exceptions in this callback.
            try:
                _lock.release()
            except RuntimeError:
                pass


def _new_number(group: _Group, numbering: Numbering) -> str:
    is_full = len(group.identities) >= FINGERPRINT_IDENTITIES_MAX
    if is_full:
        del group.identities[next(iter(group.identities))]
        group.has_lost_any = True
    if numbering == "random" or group.has_lost_any:
        return os.urandom(8).hex()
    taken = {identity.number for identity in group.identities.values()}
    return next(number for number in map(str, count()) if number not in taken)


def _exclusive[**Arguments, Result](function: Callable[Arguments, Result]) -> Callable[Arguments, Result]:
    return lambda *arguments, **named: locked(_lock, partial(function, *arguments, **named))


@_exclusive
def identify(name: str, objects: Sequence[object], numbering: Numbering) -> Identity:
    """The identity of these objects within the group with this name."""
    addresses, name = tuple(map(id, objects)), f"{numbering} {name}"
    if name not in _groups and len(_groups) < FINGERPRINT_CACHE_ENTRIES:
        _groups[name] = _Group()
    group = _groups.get(name, _overflow)
    if (known := group.identities.get(addresses)) and known.is_alive():
        return known
    _sweep()
    alive = {key: identity for key, identity in group.identities.items() if identity.is_alive()}
    group.has_lost_any |= numbering != "reused" and len(alive) < len(group.identities)
    group.identities = alive
    references, number = list(map(_reference, objects)), _new_number(group, numbering)
    alive[addresses] = identity = Identity(references, number, group, dict.fromkeys(addresses))
    return identity


@_exclusive
def claim(identity: Identity, content: str) -> bool:
    """False if other live objects of the group had these contents first: the two may still diverge."""
    rivals = [one for one in identity.group.identities.values() if one.content == content]
    if identity not in rivals:
        if rivals:
            _sweep()
        if any(rival.is_alive() for rival in rivals):
            return False
        identity.content = content
    return True
