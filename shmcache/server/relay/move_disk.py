"""What a slot move asks of this node's keeper: to have the imported records on disk and in the archive."""

import contextlib
import shutil
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Any

from ...errors import InstanceNotFound, LayoutMismatch, ShmcacheError
from ...limits import MOVE_KEEPER_CALL_S
from ...persistence.locking import ASIDE, WRITTEN_SET
from ...protocol.shm.persistence import PersistenceRegion, Row, State
from ...protocol.wire import control
from ...protocol.wire.moves import SaveReport
from ...replication.cluster_node.reloading import Files
from ...replication.slot_moves.move_throttle import Ends


class Disk:
    """No method waits for the keeper. The caller repeats its call until the result is there."""

    def __init__(self, instance: str, keeper: str, data_dir: str = "", key_file: str = "") -> None:
        """`keeper`: its endpoint."""
        self._data_dir, self._key_file = data_dir, key_file
        self._instance, self._keeper = instance, keeper
        self._region: PersistenceRegion | None = None
        self._pool = ThreadPoolExecutor(1, "keeper calls")
        self._syncing: Future[Any] | None = None
        self._saving: Future[Any] | None = None
        self._attempt, self._report = "", SaveReport()
        if data_dir:
            # An earlier relay may have died while it saved the memory.
            shutil.rmtree(Path(data_dir, ASIDE, WRITTEN_SET), ignore_errors=True)

    def _persistence(self) -> PersistenceRegion | None:
        """None if the node keeps nothing on disk. A client may turn persistence on at any time."""
        if self._region is None:
            with contextlib.suppress(InstanceNotFound, LayoutMismatch):
                self._region = PersistenceRegion.open(self._instance)
        return self._region

    def files(self) -> Files | None:
        """Unlike the other methods, it blocks. Raises ShmcacheError, OSError."""
        # Few relays ever need the readers of the files.
        from .own_files import OwnFiles

        return OwnFiles.find(self._data_dir, self._key_file)

    def _call(self, name: str, **arguments: Any) -> Future[Any]:
        return self._pool.submit(control.call, self._keeper, name, arguments, MOVE_KEEPER_CALL_S)

    @property
    def trouble(self) -> str:
        """Why the append-only file takes nothing; empty if it does, or there is none."""
        return self._region.trouble if self._region is not None else ""

    def sync(self, ends: Ends) -> bool:
        """Whether the append-only file is synced up to there, whatever its policy. True if there is none."""
        region = self._persistence()
        if region is None or region.state == State.OFF:
            return True
        if all(region.row(shard, Row.DURABLE) >= end for shard, end in ends.items()):
            return True
        if region.state == State.GOOD and (self._syncing is None or self._syncing.done()):
            self._syncing = self._call("sync")
        return False

    def save(self, attempt: str) -> SaveReport:
        """Whether disk and archive have the data that this node had at the first call for this attempt."""
        if self._persistence() is None:
            return SaveReport(is_saved=True)
        if attempt != self._attempt:
            self._attempt, self._report, self._saving = attempt, SaveReport(), None
        if self._saving is not None and self._saving.done():
            saving, self._saving = self._saving, None
            try:
                self._report = SaveReport.from_json(saving.result())
            except ShmcacheError as error:
                self._report = SaveReport(trouble=f"its keeper fails: {error}")
        if self._saving is None and not self._report.is_saved:
            self._saving = self._call("save_move", attempt=attempt)
        return self._report
