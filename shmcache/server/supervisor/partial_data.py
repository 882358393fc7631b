"""Keeps one set's part of the keys from becoming the data of a cluster with a single set.

That would happen if etcd is empty and a node starts without `--initial-sets`. The keys of all other sets
would then be missing. Any other change of the slots shows as foreign keys (common/foreign_keys.py).
"""

from pathlib import Path
from typing import Final

from ...config import Config
from ...errors import ConfigError
from ...persistence.files import OS_FILES
from ...persistence.origin import replace_text
from ...protocol.slot_owners import SlotOwners
from .data_source import Found
from .joining import former_memory

SETS_FILE: Final = "sets"
"""In the data directory of a node whose cluster has several sets: their names."""


def check_partial_data(config: Config, found: Found, owners: SlotOwners) -> None:
    """Before the cluster region is rewritten. Raises ConfigError, OSError."""
    path = Path(config.persistence.data_dir, SETS_FILE) if config.persistence.data_dir else None
    if owners.is_sharded:
        # Data from disk may yet be refused, and must then stay usable with their former options.
        if path and found.restore is None and not (found.warm and path.exists()):
            replace_text(OS_FILES, path, ",".join(owners.sets))
    elif found.warm and (former := former_memory(config)) and former.owners.is_sharded:
        raise _refusal("/dev/shm", ",".join(former.owners.sets), "start with --cold")
    elif path and path.exists():
        if found.restore is not None:
            raise _refusal(str(path.parent), path.read_text(errors="replace"), "empty that directory")
        path.unlink()


def _refusal(place: str, sets: str, remedy: str) -> ConfigError:
    return ConfigError(
        f"initial_sets: the data in {place} are one set's part of a cluster, but this cluster would have a "
        f"single set. Check --etcd, and give --initial-sets {sets}. To discard the data, {remedy}"
    )
