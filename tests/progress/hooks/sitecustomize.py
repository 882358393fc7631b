"""Slows long operations down, in each server that has this folder in PYTHONPATH.

Each step waits while the file PROGRESS_HOLD exists. Lines and samples come sooner than usual.
"""

import os
import time

from shmcache import limits

limits.PROGRESS_LINE_S = limits.PROGRESS_SAMPLE_S = 0.2
limits.PROGRESS_TIMEOUT_S = int(os.environ.get("PROGRESS_TIMEOUT_S", limits.PROGRESS_TIMEOUT_S))


def pause():
    time.sleep(0.1)
    while os.path.exists(os.environ["PROGRESS_HOLD"]):
        time.sleep(0.01)


def install():
    from shmcache.protocol.shm.persistence import PersistenceRegion, Row

    store_row = PersistenceRegion.store_row

    def slow_store_row(region, shard, row, value):
        store_row(region, shard, row, value)
        if row is Row.TOTAL_BYTES:
            pause()

    PersistenceRegion.store_row = slow_store_row


install()
