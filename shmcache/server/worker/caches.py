"""The worker's part in the caches region (docs/internals/outages.md)."""

import os
from typing import Any

from ... import _engine
from ...errors import ShmcacheError
from ...protocol.shm.names import caches_name
from ...protocol.shm.regions import create_region
from ..common.settings import WorkerSettings


def open_caches(owner: _engine.Owner, settings: WorkerSettings, log: Any) -> None:
    """Create the region if it is missing, and delete the keys whose writes were dropped."""
    try:
        fd = create_region(caches_name(settings.instance), gid=settings.gid, group_mode=0o660)
        try:
            # Clients take the full size as the sign that this memory is there.
            os.posix_fallocate(fd, 0, _engine.CACHES_FIXED_BYTES)
            os.ftruncate(fd, _engine.CACHES_BYTES)
            owner.set_caches(fd)
        finally:
            os.close(fd)
    except (OSError, ShmcacheError) as error:
        log.warning(
            "during an outage, only the process that drops a write will know of it", reason=str(error)
        )
