"""Which data a node of a cluster may start with (docs/internals/starts.md)."""

import contextlib
from dataclasses import replace

from ....config import Config
from ....errors import ConfigError
from ....persistence.lifecycle.start import Start
from ....protocol.wire.slot_owners import ALL_SLOTS, SlotOwners, bitmap_of, text_of
from ...common.settings import WorkerSettings
from ...common.slots_file import Provenance
from ..joining import Joined, former_memory


def _forbidden_slots(config: Config, joined: Joined, provenance: Provenance | None) -> int:
    """The set's own data may have keys of any slot, because slots move. Its primary drops those."""
    options = config.cluster
    if provenance and provenance.is_in(options.cluster, joined.cluster_id, options.replica_set):
        return 0
    return ALL_SLOTS & ~joined.owners.mask(options.replica_set)


def forbidden_in_memory(config: Config, joined: Joined | None) -> bytes | None:
    """The slots that warm data must have no keys of. None if the regions can stay as they are."""
    if joined is None or not joined.is_sharded:
        return None
    former = former_memory(config)
    forbidden = _forbidden_slots(config, joined, Provenance.of(former) if former else None)
    if former is not None and former.is_sharded:
        has_same_slots = former.owners.mask(former.set) == ALL_SLOTS & ~forbidden
        if not forbidden or has_same_slots:
            return None
    return bitmap_of(forbidden)


def with_forbidden_slots(config: Config, joined: Joined, worker: WorkerSettings) -> WorkerSettings:
    """Raises ConfigError, OSError."""
    if worker.restore is None:
        return worker
    forbidden = _forbidden_slots(config, joined, Provenance.load(config.persistence.data_dir))
    return replace(worker, restore=replace(worker.restore, forbidden_slots=text_of(forbidden)))


def disown_data(data_dir: str) -> None:
    """A plain instance may write any key, so its data no longer count as a replica set's. Raises OSError."""
    with contextlib.suppress(ConfigError):
        if (stored := Provenance.load(data_dir)) and stored.cluster_id:
            replace(stored, cluster_id="").store(data_dir)


def check_partial_data(config: Config, found: Start, joined: Joined) -> None:
    """One set's part of the keys must not become the data of a cluster with a single set.

    That would happen if etcd is empty and a node starts without `--initial-sets`.
    Raises ConfigError, OSError.
    """
    data_dir = config.persistence.data_dir
    stored = Provenance.load(data_dir) if found.restore else None
    if joined.is_sharded:
        return
    if found.warm and (former := former_memory(config)) and former.is_sharded:
        raise _refusal("/dev/shm", former.owners, "start with --cold")
    if stored and stored.owners.is_sharded:
        raise _refusal(data_dir, stored.owners, "empty that directory")


def _refusal(place: str, owners: SlotOwners, remedy: str) -> ConfigError:
    return ConfigError(
        f"initial_sets: the data in {place} are one set's part of a cluster, but this cluster would have a "
        f"single set. Check --etcd, and give --initial-sets {','.join(owners.sets)}. To discard the data, "
        f"{remedy}"
    )
