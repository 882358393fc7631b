"""Gives a start the role and the ancestry that its data directory has stored."""

import contextlib
import fcntl
import os
import secrets
import socket
import time
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from ....config import Config
from ....persistence import birth, snapshots
from ....persistence.files import OS_FILES
from ....persistence.lifecycle import markers
from ....persistence.lifecycle.start import Start
from ....protocol.shm.replication import ReplicationRegion, new_identity
from ....replication.succession import seen
from ....replication.succession.ancestry import Ancestry, Kind, Place, Stored, Term, pack, unpack
from ....replication.succession.rules import Boot, after_boot
from ..plan import Plan

_FS_IOC_GETVERSION: Final = 0x80087601


def restore_role(config: Config, plan: Plan, start: Start, log: Any) -> Start:
    """Before the directory gets its next token. Raises NoSpace."""
    folder, replica_of = Path(config.persistence.data_dir), config.replication.replica_of
    data, place = b"" if config.cluster.cluster else markers.read_ancestry(folder), _place(config)
    found = unpack(Stored, data)
    if found and found.place.inode == _inode(folder):
        # An earlier release has stored it.
        found = replace(found, place=found.place._replace(inode=place.inode))
    is_clean = found is not None and found.files_at_stop == markers.newest_files(folder) > 0
    if data and found is None:
        log.warning("the file `ancestry` is corrupt: the options decide the role", data_dir=str(folder))
    if found is None or (start.warm and found.has_relay and not start.needs_relay):
        found = None
        markers.forget_ancestry(OS_FILES, folder)
    if start.warm or config.cluster.cluster:
        # The replication region has the role, or etcd has.
        stored = replace(found, place=place) if found else Stored(Ancestry(), place, start.epoch)
    else:
        is_clean &= bool(start.restore and start.restore.last_segment)
        term = _term(config, replace(start, is_exact=start.is_exact or is_clean))
        stored = after_boot(found, Boot(term, place, replica_of, config.instance.cold))
        own = found if found and found.place.inode == place.inode else None
        stored = replace(stored, ancestry=replace(stored.ancestry, seen=_seen(config, start, own, is_clean)))
    stored = replace(stored, files_at_stop=0)
    if stored != found and stored.ancestry.terms:
        # A relay repeats this, and reports a failure.
        with contextlib.suppress(OSError):
            markers.save_ancestry(OS_FILES, folder, pack(stored))
    start = replace(start, ancestry="" if config.cluster.cluster else pack(stored).decode())
    if start.warm or not (stored.has_relay or stored.epoch > 1 or start.followed):
        return start
    keeps_role = replica_of == stored.configured and not config.replication.peers
    upstream = stored.upstream or "" if keeps_role else replica_of
    identity = replace(
        new_identity(),
        role="primary" if stored.upstream is None else "replica",
        epoch=stored.epoch,
        upstream=stored.upstream or "",
        configured=stored.configured,
        followed={upstream: start.followed} if upstream and start.followed else {},
    )
    with contextlib.closing(ReplicationRegion.take(plan.instance, plan.workers, gid=plan.gid)) as region:
        region.store_identity(identity, ancestry=pack(stored.ancestry))
    return replace(start, upstream=upstream, needs_relay=True)


def _seen(config: Config, start: Start, own: Stored | None, is_clean: bool) -> seen.Seen | None:
    """An active-active peer's version vector. `own`: the ancestry, unless the directory is a copy."""
    if not config.replication.peers:
        return None
    files_ms = start.stamp >> 16
    if start.rewound_ms:
        return seen.Seen(restores=(seen.Restore(start.rewound_ms, config.replication.node, files_ms),))
    return seen.after_boot(own.ancestry.seen if own else None, files_ms, is_whole=is_clean, is_copy=not own)


def note_clean_stop(folder: Path) -> None:
    """The AOF has every write, whatever its fsync policy. So the replicas have none that a reboot loses."""
    if (found := unpack(Stored, markers.read_ancestry(folder))) and found.has_relay:
        with contextlib.suppress(OSError):
            stored = replace(found, files_at_stop=markers.newest_files(folder))
            markers.save_ancestry(OS_FILES, folder, pack(stored))


def _place(config: Config) -> Place:
    addresses = config.replication.announce or " ".join([socket.gethostname(), *config.network.listen])
    folder = Path(config.persistence.data_dir)
    return Place(birth.birth_ns(folder) or _inode(folder), f"{config.instance.name} {addresses}")


def _inode(folder: Path) -> int:
    """Two volumes have the same inode numbers, and a deleted one is reused. Its generation differs then."""
    fd, generation = os.open(folder / snapshots.FOLDER, os.O_RDONLY), bytes(8)
    try:
        with contextlib.suppress(OSError):
            generation = fcntl.ioctl(fd, _FS_IOC_GETVERSION, generation)
        return os.fstat(fd).st_ino ^ int.from_bytes(generation[:4], "little") << 32
    finally:
        os.close(fd)


def _term(config: Config, start: Start) -> Term:
    kind: Kind = "restore" if start.rewound_ms else "unknown" if start.restore else "start"
    term = Term(
        secrets.randbits(63), kind, start.epoch, config.instance.name, began_ms=time.time_ns() // 10**6
    )
    return replace(term, stamp=start.stamp, is_exact=start.is_exact)
