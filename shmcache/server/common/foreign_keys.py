"""The check that data from elsewhere have only keys of a node's replica set.

The node would delete the others, as it does those of slots that have moved away.
"""

from ... import _engine
from ...errors import ConfigError
from ...protocol.shm.directory import even_slots
from ...protocol.shm.names import region_name
from ...protocol.shm.regions import opened


def refuse_foreign_keys(instance: str, shard: int, forbidden: bytes, source: str) -> None:
    """Walk a shard that nothing writes to. `source`: where its data come from. Raises ConfigError."""
    with (
        opened(region_name(instance, shard, "data")) as data,
        opened(region_name(instance, shard, "hints"), writable=True) as hints,
    ):
        reader = _engine.Reader([(data, hints)], even_slots(1))
    try:
        # At time 0 no key has expired: DBSIZE counts expired keys until they are deleted.
        reader.slot_entries(0, forbidden, 0, 0, keys_only=True)
    except _engine.EngineError as error:
        has = "may have" if isinstance(error, _engine.Busy | _engine.Retired) else "have"
        raise ConfigError(
            f"replica_set: the data in {source} {has} keys of other replica sets, which this node cannot "
            "serve; they are kept. To move them, start the instance without --cluster, run "
            "`shmcache snapshot export`, and load the file into the cluster with `shmcache snapshot import`. "
            "To join without them, start with --cold, and with an empty --data-dir if there is one"
        ) from None
