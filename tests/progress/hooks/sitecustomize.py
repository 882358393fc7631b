"""Slows long operations down, in each server that has this folder in PYTHONPATH.

Each step pauses, and waits while the file PROGRESS_HOLD exists, until PROGRESS_HOLD.over exists. Lines and
samples come sooner than usual.
"""

import os
import time

from shmcache import limits

limits.PROGRESS_LINE_S = limits.PROGRESS_SAMPLE_S = 0.2
limits.PROGRESS_TIMEOUT_S = int(os.environ.get("PROGRESS_TIMEOUT_S", limits.PROGRESS_TIMEOUT_S))


def pause():
    if os.path.exists(os.environ["PROGRESS_HOLD"] + ".over"):
        return
    time.sleep(float(os.environ.get("PROGRESS_PAUSE_S", 0.1)))
    while os.path.exists(os.environ["PROGRESS_HOLD"]):
        time.sleep(0.01)


def slow_down(owner, name):
    original = getattr(owner, name)

    def slowly(*given, **named):
        pause()
        return original(*given, **named)

    setattr(owner, name, slowly)


def install():
    from shmcache.persistence.snapshots import ShardWriter
    from shmcache.protocol.shm.persistence import PersistenceRegion, Row
    from shmcache.replication.copying import Copy
    from shmcache.server.supervisor.startup_data.shard_mover import ShardMover

    slow_down(Copy, "_frame")
    slow_down(ShardWriter, "write")
    slow_down(ShardMover, "_apply")

    store_row = PersistenceRegion.store_row

    def slow_store_row(region, shard, row, value):
        store_row(region, shard, row, value)
        if row is Row.TOTAL_BYTES:
            pause()

    PersistenceRegion.store_row = slow_store_row


install()
