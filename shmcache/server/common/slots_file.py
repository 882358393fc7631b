"""The file `slots` in a node's data directory: whose data these are, and the node's latest slots."""

import contextlib
import json
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Self

from ...errors import ConfigError
from ...persistence.files import OS_FILES
from ...persistence.lifecycle.markers import SLOTS_FILE, read_slots_file, write_slots_file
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
        if not data_dir or not (found := read_slots_file(Path(data_dir))):
            return None
        try:
            return cls.parse(found[0])
        except ValueError as error:
            path = f"{Path(data_dir)}/{SLOTS_FILE}"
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
        fields = names | self.owners.to_json()
        with contextlib.suppress(ConfigError):
            if former := Provenance.load(data_dir):
                has_moved = former.owners.mask(former.set) != self.owners.mask(self.set)
                if moved_ms := time.time_ns() // 1_000_000 if has_moved else _moved_ms(data_dir):
                    fields["moved_ms"] = moved_ms
        if self.owners.version > 1:
            fields.setdefault("moved_ms", 0)
        write_slots_file(OS_FILES, Path(data_dir), canonical(fields).encode())

    def is_in(self, cluster: str, cluster_id: str, set_name: str) -> bool:
        return bool(cluster_id) and (self.cluster, self.cluster_id, self.set) == (
            cluster,
            cluster_id,
            set_name,
        )


def _moved_ms(data_dir: str) -> int:
    """When the set last gained or lost slots; 0: never. For an earlier release's file, an upper bound."""
    data, written_ms = read_slots_file(Path(data_dir)) or (b"{}", 0)
    found = json.loads(data)
    return int(found.get("moved_ms", written_ms if found.get("version", 0) > 1 else 0))


def refuse_time_before_move(data_dir: str, time_ms: int) -> None:
    """Raises ConfigError if the set had other slots at that time."""
    if (stored := Provenance.load(data_dir)) and stored.cluster_id and time_ms < _moved_ms(data_dir):
        raise moved_since(stored.set)


def moved_since(set_name: str) -> ConfigError:
    return ConfigError(
        f"slots of set {set_name} have moved since that time, so their keys would be missing. Restore all "
        "nodes with --restore and --until, into empty data directories and an empty etcd. Or restore a copy "
        f"of each set's directory, without its file `{SLOTS_FILE}`, in a plain instance, and export the keys"
    )
