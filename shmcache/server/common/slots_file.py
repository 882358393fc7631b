"""The file `slots` in a node's data directory: whose data these are, and the node's latest slots."""

import json
from dataclasses import dataclass
from pathlib import Path
from typing import Self

from ...errors import ConfigError
from ...persistence.files import OS_FILES, replace_durably
from ...persistence.origin import SLOTS_FILE
from ...protocol.shm.cluster import Memory
from ...protocol.wire.membership import canonical
from ...protocol.wire.slot_owners import SlotOwners


@dataclass(frozen=True, slots=True)
class Provenance:
    """The replica set that wrote a node's data."""

    cluster: str
    cluster_id: str
    set: str
    owners: SlotOwners

    @classmethod
    def of(cls, memory: Memory) -> Self:
        return cls(memory.cluster, memory.cluster_id, memory.set, memory.owners)

    @classmethod
    def load(cls, data_dir: str) -> Self | None:
        """None without a directory or the file. Raises ConfigError, OSError."""
        path = Path(data_dir, SLOTS_FILE)
        if not data_dir or not path.is_file():
            return None
        try:
            return cls.parse(path.read_bytes())
        except ValueError as error:
            raise ConfigError(f"data_dir: {path} is damaged ({error}): delete that file") from None

    @classmethod
    def parse(cls, data: bytes) -> Self:
        """Raises ValueError."""
        try:
            found = json.loads(data)
            return cls(found["cluster"], found["cluster_id"], found["set"], SlotOwners.from_json(found))
        except (ValueError, TypeError, KeyError) as error:
            raise ValueError(repr(error)) from None

    def store(self, data_dir: str) -> None:
        """Raises OSError."""
        names = {"cluster": self.cluster, "cluster_id": self.cluster_id, "set": self.set}
        replace_durably(
            OS_FILES, Path(data_dir, SLOTS_FILE), canonical(names | self.owners.to_json()).encode()
        )

    def is_in(self, cluster: str, cluster_id: str, set_name: str) -> bool:
        return bool(cluster_id) and (self.cluster, self.cluster_id, self.set) == (
            cluster,
            cluster_id,
            set_name,
        )
