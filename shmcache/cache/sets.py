"""Which replica set has a cache's key, and which client reaches it (docs/internals/cluster.md). No I/O.

Without several sets, and before a client has connected, all keys are in one set, whose name is None.
"""

from collections.abc import Iterable
from typing import NamedTuple, TypeVar

from ..client.core import ClientCore
from ..limits import FUNCTION_TAG_SUFFIXES_MAX
from ..protocol.commands import SINGLE_KEY, slot_of_key
from ..protocol.slot_owners import SlotOwners
from .background import Command

_Client = TypeVar("_Client", bound=ClientCore)
SetName = str | None


def key_of(command: Command) -> bytes | None:
    return command[1] if command[0] in SINGLE_KEY else None


def owners_of(client: ClientCore) -> SlotOwners | None:
    return None if (sets := client._sets) is None else sets.layout.owners


def set_of(owners: SlotOwners | None, key: bytes | None) -> SetName:
    return None if owners is None or key is None else owners.by_slot[slot_of_key(key)]


def pinned(client: _Client, commands: Iterable[Command]) -> _Client:
    """The client of the commands' set. If they have several, the given client, which splits them."""
    # Only the given client can find the sets of a cluster that has replaced the known one.
    if (sets := client._sets) is None or sets.layout.is_outdated:
        return client
    names = {set_of(sets.layout.owners, key_of(command)) for command in commands}
    return sets.client(name) if len(names) == 1 and (name := names.pop()) is not None else client


def writes_by_line(client: ClientCore, keys: Iterable[bytes]) -> bool:
    """Whether the workers of all these keys notice the end of this process."""
    if not client.writes_by_line:
        return False
    return (sets := client._sets) is None or all(sets.of_key(key) == sets.home for key in keys)


class SetClient(NamedTuple):
    """The client of one replica set."""

    client: ClientCore
    name: SetName = None
    owners: SlotOwners | None = None

    @classmethod
    def of(cls, client: ClientCore, name: SetName) -> "SetClient":
        if (sets := client._sets) is None or name not in sets.names:
            return cls(client)
        assert name is not None
        return cls(sets.client(name), name, sets.layout.owners)


def set_clients(client: ClientCore) -> list[SetClient]:
    sets = client._sets
    return [SetClient(client)] if sets is None else [SetClient.of(client, name) for name in sets.names]


def tag_in(owners: SlotOwners | None, name: SetName, tag: bytes) -> bytes:
    """The key of a memoized function's tag in one set, so that one node has a result and its tag."""
    key, number = tag, 0
    while set_of(owners, key) != name:
        if (number := number + 1) > FUNCTION_TAG_SUFFIXES_MAX:
            return tag
        key = b"%b:%d" % (tag, number)
    return key


def tag_in_each_set(owners: SlotOwners | None, tag: bytes) -> list[bytes]:
    """All results of `tag_in`."""
    return [tag] if owners is None else list({tag_in(owners, name, tag) for name in owners.sets})
