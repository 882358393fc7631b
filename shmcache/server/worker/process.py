"""One worker process: the only writer of its shard."""

import os
from typing import Any

from ... import _engine
from ...errors import ShmcacheError
from ...limits import MESSAGE_BYTES_MAX
from ...protocol.shm.directory import Directory
from ...protocol.shm.names import cluster_name
from ...protocol.shm.regions import opened
from ...protocol.shm.slots import slot_bitmap, slot_ranges
from ..common import exit_codes
from ..common.role import StopFlag, process_main, report, start_failed
from ..common.settings import WorkerSettings
from ..common.shard_regions import open_regions, own
from .board import board_row
from .caches import open_caches
from .limit import Limit
from .loop import Service
from .peers import PeerLines
from .restore import begin_restoring, prepare_for_peers, restore_shard
from .scripts import log_libraries, open_libraries
from .time_slice import take_short_turns


@process_main("worker", WorkerSettings)
def main(settings: WorkerSettings, stop: StopFlag, log: Any) -> int:
    """Own the shard and serve it until SIGTERM; returns the exit code."""
    log = log.bind(shard=settings.shard)
    directory = Directory.open(settings.instance)
    snapshot = directory.snapshot()
    slots, peers = snapshot.slots, PeerLines(directory)
    try:
        begin_restoring(settings)
        fds = open_regions(settings)
        owner = own(settings, fds, log)
        owner.enable_huge_pages()
        # After that thread has started: with short turns, its milliseconds of work would preempt the threads that serve.
        take_short_turns()
        if settings.create and settings.replica_of:
            # Before the relay says so: what is read from disk is a state of the primary, and must stay one.
            owner.configure(replica=True)
            owner.set_primary(settings.replica_of)
        open_libraries(owner, settings)
        loaded = restore_shard(owner, settings, slots, log)
        log_libraries(owner, log, is_new=settings.create)
        if settings.moves_memory:
            owner.join_pool(peers)
        prepare_for_peers(owner, settings)
    except (_engine.EngineError, ShmcacheError, OSError) as error:
        return start_failed(settings, f"shard {settings.shard}: {error}")
    # The data descriptor stays open: it holds the lock.
    for fd in fds[1:]:
        os.close(fd)
    if settings.shards > 1:
        owner.set_slots(slot_bitmap(slot_ranges(slots), settings.shard))
        owner.set_peers(settings.shard, slots, MESSAGE_BYTES_MAX, peers, peers.is_stopped, peers.open_log)
    recovery = owner.recovery
    if loaded is not None:
        # Before `set_cluster`: a sharded node counts only served keys, and serves none yet.
        recovery |= {"keys": owner.stats()["keys"]}
    if settings.in_cluster:
        with opened(cluster_name(settings.instance)) as fd:
            owner.set_cluster(fd)
    else:
        owner.set_cluster(None)
    open_caches(owner, settings, log)
    service = Service(owner, directory, settings, Limit(owner, settings, stop, log), log)
    service.bind()
    if settings.core is not None:
        # After the sockets: the I/O thread of ZeroMQ shall be free to run beside this one.
        try:
            os.sched_setaffinity(0, {settings.core})
        except OSError:
            log.warning("the worker runs unpinned, because its core is no longer available", core=settings.core)
    with board_row(owner, settings, log) as bell:
        if bell is not None:
            service.hear_claims(bell)
        report(settings, ready=True, generation=owner.generation, recovery=recovery)
        log.debug("worker ready", **recovery)
        if not settings.create:
            owner.await_permit_holders()
        service.run(stop)
    service.close()
    owner.close()
    return exit_codes.STOPPED
