"""Tells all processes of this host, and the next server, of a dropped write (docs/internals/outages.md)."""

import re
import time
from collections.abc import Callable, Iterable
from functools import partial

from ... import _engine
from ...client.core import ClientCore
from ...client.routing.routes import LocalRoute
from ...errors import ShmcacheError
from ...limits import OUTAGE_PROBE_S
from ...protocol.shm.names import caches_name, persistence_name, region_name, replication_name
from ...protocol.shm.regions import opened, owner_of
from ..encoding.reserved import TAG
from .outage import is_outage


def is_unanswered(error: BaseException, began: float) -> bool:
    """Whether a write has met an outage. A cancellation or a signal may end its wait before the timeout."""
    if isinstance(error, ShmcacheError):
        return is_outage(error)
    return time.monotonic() - began > OUTAGE_PROBE_S


def escaped(text: bytes) -> bytes:
    """The glob pattern that matches only this text."""
    return re.sub(rb"[\\*?\[\]]", rb"\\\g<0>", text)


def mark_keys(client: ClientCore, prefix: bytes, names: Iterable[bytes]) -> bool:
    """False if this host has no caches region for the client's instance."""
    keys = [(name, name.startswith(prefix + TAG)) for name in names]
    return _mark(client, partial(_engine.mark_keys, keys=keys, all=escaped(prefix) + b"*"))


def has_only_copy(instance: str) -> bool:
    """Whether the instance's data exist nowhere but in this host's shared memory, beside its marks."""
    # A stop removes the data regions first, so in this order their presence confirms the others' absence.
    has_others = any(owner_of(name(instance)) is not None for name in (persistence_name, replication_name))
    return not has_others and owner_of(region_name(instance, 0, "data")) is not None


def mark_clear(client: ClientCore, prefix: bytes) -> None:
    every = escaped(prefix) + b"*"
    _mark(client, partial(_engine.mark_pattern, pattern=every, all=every, spared=None))


def mark_matching(client: ClientCore, prefix: bytes, pattern: bytes, *, spares_packed: bool) -> None:
    spared = len(prefix), spares_packed
    _mark(client, partial(_engine.mark_pattern, pattern=pattern, all=escaped(prefix) + b"*", spared=spared))


def _mark(client: ClientCore, write: Callable[[int, _engine.Reader | None], None]) -> bool:
    route = client._route
    if not isinstance(route, LocalRoute) or route.memory is not None:
        return False
    attachment = route.attachment
    try:
        with opened(caches_name(route.instance), writable=True) as fd:
            write(fd, attachment.reader if attachment else None)
    except OSError, ShmcacheError:
        return False
    return True
