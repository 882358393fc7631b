"""Which replica set has a cache's key, and the client of each set (docs/internals/cluster.md). No I/O.

Without several sets, and before a client has connected, all keys are in one set, whose name is None.
"""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from ...client.core import ClientCore
from ...limits import FUNCTION_TAG_SUFFIXES_MAX
from ...protocol.commands import SINGLE_KEY, slot_of_key
from ...protocol.wire.slot_owners import SlotOwners
from ..background import Command

SetName = str | None


def key_of(command: Command) -> bytes | None:
    """A cache sends DEL and EXISTS for one key at a time."""
    return command[1] if command[0] in SINGLE_KEY or command[0] in ("DEL", "EXISTS") else None


def owners_of(client: ClientCore) -> SlotOwners | None:
    return None if client._route.layout is None or (sets := client._sets) is None else sets.layout.owners


def set_of(owners: SlotOwners | None, key: bytes | None) -> SetName:
    return None if owners is None or key is None else owners.by_slot[slot_of_key(key)]


def _are_at_home(client: ClientCore, keys: Iterable[bytes | None]) -> bool:
    sets = client._sets
    return sets is None or all(set_of(sets.layout.owners, key) == sets.home for key in keys)


def are_local(client: ClientCore, keys: Iterable[bytes | None]) -> bool:
    """Whether the client has attached the shared memory of these keys' set."""
    return client.attachment is not None and _are_at_home(client, keys)


def writes_by_line(client: ClientCore, keys: Iterable[bytes]) -> bool:
    """Whether the workers of all these keys notice the end of this process."""
    return client.writes_by_line and (client._route.layout is None or _are_at_home(client, keys))


class SetClient(NamedTuple):
    """The client of one replica set."""

    client: ClientCore
    name: SetName = None
    owners: SlotOwners | None = None

    @classmethod
    def of(cls, client: ClientCore, name: SetName) -> "SetClient":
        if (
            (sets := client._sets) is None
            or name is None
            or not (owners := sets.layout.owners).ranges.get(name)
        ):
            return cls(client)
        return cls(sets.client(name), name, owners)


def set_clients(client: ClientCore) -> list[SetClient]:
    """Of the sets that own slots."""
    sets = client._sets
    if sets is None:
        return [SetClient(client)]
    owners = sets.layout.owners
    return [SetClient(sets.client(name), name, owners) for name in owners.holders]


def tag_names(tag: bytes) -> Iterator[bytes]:
    """All keys that a memoized function's tag may have. They do not depend on the owners of slots."""
    yield tag
    for number in range(1, FUNCTION_TAG_SUFFIXES_MAX + 1):
        yield b"%b:%d" % (tag, number)


def tag_beside(owners: SlotOwners, key: bytes, tag: bytes) -> bytes:
    """One of `tag_names` in the key's set if there is any, so that one node has a result and its tag."""
    name = set_of(owners, key)
    return next((one for one in tag_names(tag) if set_of(owners, one) == name), tag)
