"""The region by which a gateway permits Redis clients to read shared memory (docs/internals/library.md)."""

import contextlib
import os
from collections.abc import Iterator
from typing import Any

from ..._engine import EngineError, revoke_permits
from ...errors import ShmcacheError
from ...protocol.shm.directory import DirectorySnapshot
from ...protocol.shm.names import cluster_name, directory_name, permits_name, replication_name, users_name
from ...protocol.shm.regions import create_region, opened, unlink_own, unlink_region
from ..common.settings import GatewaySettings


def remove_permits(settings: GatewaySettings) -> None:
    """Revoke and remove the region of this gateway's predecessor."""
    name = permits_name(settings.instance, settings.number)
    with contextlib.suppress(OSError, ShmcacheError, EngineError), opened(name, writable=True) as fd:
        revoke_permits(fd)
        unlink_region(name)


@contextlib.contextmanager
def new_permits(settings: GatewaySettings, log: Any) -> Iterator[tuple[str, int] | None]:
    """Name and descriptor of an empty region, removed at the end. None: the port works without one."""
    name = permits_name(settings.instance, settings.number)
    try:
        fd = create_region(name, gid=settings.gid, is_new=True)
    except (OSError, ShmcacheError) as error:
        log.warning("Redis clients cannot read from shared memory", reason=str(error))
        yield None
        return
    try:
        yield name, fd
    finally:
        with contextlib.suppress(OSError, ShmcacheError, EngineError):
            revoke_permits(fd)
            unlink_own(name, fd)
        os.close(fd)


def object_names(snapshot: DirectorySnapshot) -> list[str]:
    """Of all that the port may have mapped for its reads."""
    small = [name(snapshot.instance) for name in (directory_name, replication_name, cluster_name, users_name)]
    return small + [name for shard in snapshot.shards for name in (shard.data_name, shard.hints_name)]
