"""Keeps the data directory's file `slots` current, in a thread, so that renewals never wait for the disk."""

import threading
from dataclasses import replace
from typing import Any

from ...limits import AGENT_FILE_RETRY_S
from ...persistence.lifecycle.markers import SLOTS_FILE
from ...protocol.shm.cluster import Memory
from ..common.slots_file import Provenance


class SlotsWriter:
    def __init__(self, data_dir: str, log: Any) -> None:
        self._data_dir, self._log = data_dir, log
        self._wanted: Provenance | None = None
        self._changed = threading.Event()
        if data_dir:
            threading.Thread(target=self._run, name="slots file", daemon=True).start()

    def follow(self, memory: Memory) -> None:
        wanted = Provenance.of(memory)
        if memory.ran_outside:
            wanted = replace(wanted, cluster_id="")
        if memory.cluster_id and wanted != self._wanted:
            self._wanted = wanted
            self._changed.set()

    def _run(self) -> None:
        retry_s = None
        while True:
            self._changed.wait(retry_s)
            self._changed.clear()
            assert self._wanted is not None
            try:
                self._wanted.store(self._data_dir)
                retry_s = None
            except OSError as error:
                if retry_s is None:
                    self._log.error(f"cannot write {SLOTS_FILE} in the data directory", reason=str(error))
                retry_s = AGENT_FILE_RETRY_S
