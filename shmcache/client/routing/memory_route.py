"""The route to an instance of `memory://`. It has one shard, which is always there, and no directory."""

from collections.abc import Callable
from typing import Final

from ..._engine import Pages
from ...protocol.commands import SlotMap
from ...protocol.shm.directory import Directory, DirectorySnapshot, Trait
from ...protocol.shm.private_mark import SET
from ...protocol.wire.lines import SCHEME
from .exchange import Target
from .memory import SLOT_TABLE, MemoryInstance
from .routes import Attachment, LocalRoute

_TARGET: Final = Target(f"{SCHEME}memory", (1, 1))
"""It counts as a line: commands can be parked there, and leases need no renewal."""
_SLOTS: Final = SlotMap(memoryview(SLOT_TABLE).cast("H"), (0,))
_SNAPSHOT: Final = DirectorySnapshot("memory", 0, "serving", 0, 0, SLOT_TABLE, (), ())


class _Unchanging(Directory):
    def __init__(self) -> None:
        self.traits = Trait.NONE

    @property
    def version(self) -> int:
        return 0


class MemoryRoute(LocalRoute):
    memory: MemoryInstance
    _attachment: Attachment | None

    def __init__(self, memory: MemoryInstance, decode: bool, changed: Callable[[object], None]) -> None:
        """`changed` is called when the client's reader and dispatcher are no longer valid."""
        super().__init__("memory", decode)
        self.memory, self.where, self._changed = memory, memory.where, changed
        memory.listen(self._leave)

    def _leave(self, _is_emptied: bool) -> None:
        self._attachment = None
        self._changed(self)

    @property
    def attachment(self) -> Attachment | None:
        """Only `detach` makes it None, so a call that is under way during a reset finds the new shard."""
        return None if self.known is None else self.attach()

    @attachment.setter
    def attachment(self, attachment: Attachment | None) -> None:
        self._attachment = attachment

    def attach(self, *, regions_gone: bool = False) -> Attachment:
        if regions_gone:
            self._attachment = None
        while (attachment := self._attachment) is None:
            shard = self.memory.shard()
            reader, paths = shard.reader(self._decode)
            attachment = Attachment(
                _Unchanging(), _SNAPSHOT, 0, reader, _SLOTS, (_TARGET,), SET, (paths,), shard.engine
            )
            self._attachment, self.known = attachment, _SLOTS
            if shard is not self.memory.shard():
                # Another thread has reset the instance meanwhile.
                self._attachment = None
        return attachment

    @property
    def slots(self) -> SlotMap:
        return _SLOTS

    @property
    def writes_directly(self) -> bool:
        return True

    def guards(self) -> list[tuple[Pages, int, int]]:
        return []

    def _replication_region(self) -> None:
        """It has no replicas."""
