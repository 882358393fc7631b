"""The worker's row on the board where coordinators claim shards (docs/internals/transactions.md)."""

import contextlib
import os
from collections.abc import Iterator
from typing import Any

from ... import _engine
from ...errors import ShmcacheError
from ...protocol.connections.doorbell import Doorbell
from ...protocol.shm.names import claims_name
from ...protocol.shm.regions import create_region, unlink_own, unlink_region
from ..common.paths import bell_path
from ..common.settings import WorkerSettings


@contextlib.contextmanager
def board_row(owner: _engine.Owner, settings: WorkerSettings, log: Any) -> Iterator[Doorbell | None]:
    """Gives the socket by which a released claim wakes this worker."""
    name, bell = claims_name(settings.instance), None
    paths = [bell_path(settings.folder, settings.instance, f"c{shard}") for shard in range(settings.shards)]
    with contextlib.ExitStack() as joined:
        try:
            if settings.shards == 1:
                # Killed workers may have left one.
                with contextlib.suppress(FileNotFoundError):
                    unlink_region(name)
            else:
                joined.callback(os.close, fd := create_region(name))
                os.posix_fallocate(fd, 0, settings.shards * _engine.CLAIM_ROW_BYTES)
                bell = joined.enter_context(contextlib.closing(Doorbell(paths[settings.shard])))
                _engine.join_board(owner, fd, paths, settings.stays_awake)
        except (OSError, ShmcacheError) as error:
            log.warning("cross-shard commands will lock their shards one by one", reason=str(error))
        yield bell
        if bell is not None and _engine.leave_board(owner):
            unlink_own(name, fd)
