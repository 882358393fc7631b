"""What a worker has to do with replication: its role, records to apply, the replicas' acknowledgements."""

import secrets
import time
from typing import Any, Final

from ... import _engine
from ...errors import InstanceNotFound, LayoutMismatch, ProtocolError
from ...limits import DROP_SLICE_US, FORWARD_GRACE_S, MARK_SLICE_US
from ...protocol.connections.doorbell import Doorbell
from ...protocol.shm.cluster import ClusterRegion
from ...protocol.shm.replication import FSYNCS_AT, ReplicationRegion, Word
from ...protocol.wire import codec, frames
from ...protocol.wire.needs import Ack, parse_ack
from ..common.paths import bell_path
from ..common.settings import WorkerSettings
from .durability import Disk
from .import_lock import ImportLock
from .listener import Doors
from .scripts import log_libraries

_NUMBERS: Final = frozenset({"ack_timeout_ms", "max_staleness_ms", "reply_bytes"})
"""Options that are whole numbers: checked before anything is executed."""
_OPTIONS: Final = _NUMBERS | {"ack", "import"}

Refusal = tuple[str, str]
"""Code and text."""


class Replicating:
    """One worker's part in replication."""

    def __init__(self, owner: _engine.Owner, settings: WorkerSettings, doors: Doors, log: Any) -> None:
        self._owner, self._settings, self._log = owner, settings, log
        self._shard: int = settings.shard
        self.ack: Ack = parse_ack(settings.ack)
        self._min_replicas = 0
        self._bell: Doorbell | None = None
        self._doors = doors
        self._region: ReplicationRegion | None = None
        self._acks: _engine.Acks | None = None
        self._cluster = ClusterRegion.open(settings.instance) if settings.in_cluster else None
        self.import_lock = ImportLock(owner, settings)
        self._pieces = bytearray()
        self.paused = self._is_catching_up = False
        self._grace_until = 0.0
        """The end of the pause of a demoted worker whose instance forwards writes; 0: there is none."""
        self.is_rung = False
        """Whether a held reply may have become due since the last review."""
        self.disk = Disk(settings.instance, self._shard)
        self.watches_writes = False
        """Whether writes may be refused or held, so that the engine's rule has to be renewed often."""
        self._token = secrets.randbits(62)
        """Tells this worker's log positions from those of another instance."""
        self._open_region()
        self._note_needs()

    def _note_needs(self) -> None:
        self._is_catching_up = self._region is not None and bool(self._region.word(Word.CATCHES_UP))
        self._owner.set_catching_up(self._is_catching_up)
        found = self._region.replicas_needed() if self._region is not None else None
        self._min_replicas = self._settings.min_replicas if found is None else found[0] if found[1] else 0
        self.watches_writes = self.ack != 0 or self._min_replicas > 0 or self.disk.holds or self.disk.refuses

    def look(self) -> None:
        """Notice when writes wait for the disk from now on, or do not any more. To be called now and then."""
        if self._grace_until and time.monotonic() >= self._grace_until:
            self.paused, self._grace_until = False, 0.0
        if self.disk.look():
            self._note_needs()
            if self.disk.holds:
                self.hear()

    @property
    def mode(self) -> int:
        """What the engine may do with plain batches by itself at this moment (`_engine.Lines.serve`)."""
        is_open = not self.import_lock.sees_writes and self.refuse(0, {}) is None
        return _engine.LINES_ANSWER if is_open else _engine.LINES_PASS

    def _open_region(self) -> None:
        if self._region is None:
            try:
                self._region = ReplicationRegion.open(self._settings.instance, writable=True)
            except (InstanceNotFound, LayoutMismatch):
                # There is no relay (yet); when one comes it tells its role.
                return
            self._acks = self._region.acks(is_in_cluster=self._settings.in_cluster)
            self._doors.lines.set_acks(self._acks, self._shard)
            self._owner.follow_syncs(self._acks)

    # --- before a batch -----------------------------------------------------------------------------
    def refuse(self, flags: int, options: dict[str, Any]) -> Refusal | None:
        """Why a batch must not be executed now; None if it may."""
        if self._is_catching_up:
            return "UNAVAILABLE", "this peer is catching up with the others; not executed"
        if not flags & frames.READ_ONLY:
            if self.paused:
                return "UNAVAILABLE", "a switchover is in progress; not executed"
            if trouble := self.disk.trouble():
                return "NOTDURABLE", f"{trouble}; not executed"
            if self._min_replicas and self._lacks_replicas():
                return "NOREPLICAS", f"fewer than {self._min_replicas} replicas are connected and within --min-replicas-lag; not executed"
            if refusal := self.import_lock.refuse(options):
                return refusal
        staleness_ms = options.get("max_staleness_ms")
        region = self._region
        if staleness_ms is None or region is None or not (region.word(Word.IS_REPLICA) or self._cluster):
            return None
        age_ms = time.time_ns() // 1_000_000 - region.word(Word.CURRENT_AS_OF_MS)
        if self._cluster is not None:
            age_ms = min(age_ms, self._cluster.lease_age_us() // 1000)
        if age_ms > staleness_ms:
            return "STALE", f"this replica is {age_ms} ms behind; max_staleness allows {staleness_ms} ms"
        return None

    def _lacks_replicas(self) -> bool:
        """The option concerns only a primary, so all instances of a replica set can have the same configuration."""
        region = self._region
        return region is None or (region.word(Word.REPLICAS_GOOD) < self._min_replicas and not region.word(Word.IS_REPLICA))

    # --- after a batch ------------------------------------------------------------------------------
    def ring_tailers(self) -> None:
        """Wake the readers of the log that sleep."""
        self._doors.lines.wake_tailers(self._owner)

    def ack_of(self, options: dict[str, Any]) -> Ack:
        """What this batch asks for. Raises ProtocolError."""
        if "ack" not in options:
            return self.ack
        try:
            ack = parse_ack(options["ack"])
        except Exception as error:
            raise ProtocolError(str(error)) from None
        # `Cache` asks for the standby by default, which must not weaken the instance's own setting.
        return self.ack or ack if ack == "standby" else ack

    def hear(self) -> bool:
        """Wake up by acknowledgements, and by what comes on the disk; False if that is so already. Not before it is needed: who rings would wake this process for nothing."""
        if self._bell is not None:
            return False
        self._bell = Doorbell(bell_path(self._settings.folder, self._settings.instance, f"w{self._shard}"), self._settings.gid)
        self._doors.watch(self._bell.fileno(), self._on_ring)
        self._doors.lines.set_doorbell(self._bell.fileno())
        return True

    def _on_ring(self) -> None:
        assert self._bell is not None
        self._bell.silence()
        self.is_rung = True

    @property
    def is_needed(self) -> bool:
        """Whether an upstream may wait for records that this worker has yet to apply."""
        return self._region is not None and self._region.needs_workers

    def fsyncs(self, mark: list[int] | None) -> dict[str, Any]:
        """Which disks have the log up to the `mark` of an earlier answer, or else up to its end."""
        self.look()
        region, acks = self._region, self._acks
        token = self._token + (region.word(Word.FULL_SYNCS) if region else 0)
        position = mark[1] if mark and mark[0] == token else self._owner.log_position
        return {
            "mark": [token, position],
            "is_replica": region is not None and bool(region.word(Word.IS_REPLICA)),
            "local": self.disk.has(position),
            "rows": acks.fsynced_rows(self._shard, position) if acks and region and region.shards <= FSYNCS_AT else 0,
        }

    # --- the relay's calls --------------------------------------------------------------------------
    def call(self, name: str, arguments: dict[str, Any]) -> Any:
        """Carry out one of RELAY_CALLS. Raises EngineError, KeyError, TypeError, ValueError."""
        match name:
            case "apply":
                records, seen = arguments["records"], arguments.get("seen")
                effective = self._owner.apply_unseen(records, seen) if seen else self._owner.apply(records)
                self.ring_tailers()
                return {"effective": effective}
            case "together":
                try:
                    is_applied = self._owner.apply_together([*map(tuple, arguments["parts"])], arguments["stamp"])
                except (_engine.NoRoom, _engine.NoSpace) as error:
                    # After an error reply, the relay would apply the parts separately.
                    return {"done": False, "no_room": str(error)}
                self.ring_tailers()
                return {"effective": 0} if is_applied else {"done": False, "is_busy": is_applied is None}
            case "piece":
                return self._add_piece(arguments["at"], arguments["data"], arguments["size"])
            case "reserve":
                return {"done": self._owner.reserve(arguments["keys"], MARK_SLICE_US)}
            case "mark":
                return {"cursor": self._owner.mark_stale(arguments["cursor"], arguments["slots"], MARK_SLICE_US)}
            case "sweep":
                cursor, deleted = self._owner.sweep_stale(arguments["cursor"], arguments["slots"], MARK_SLICE_US)
                return {"cursor": cursor, "deleted": deleted}
            case "unmark":
                return {"cursor": self._owner.unmark_stale(arguments["cursor"], MARK_SLICE_US)}
            case "mark_seen":
                return {"cursor": self._owner.mark_seen(arguments["cursor"], arguments["slots"], arguments["seen"], MARK_SLICE_US)}
            case "sweep_seen":
                cursor, deleted = self._owner.sweep_seen(arguments["cursor"], arguments["slots"], arguments["seen"], MARK_SLICE_US)
                return {"cursor": cursor, "deleted": deleted}
            case "delete_by_pattern":
                cursor = self._owner.delete_by_pattern(arguments["record"], arguments["cursor"], MARK_SLICE_US)
                self.ring_tailers()
                return {"cursor": cursor}
            case "import":
                self._owner.raise_stamp(int(arguments.get("stamp", 0)))
                effective = self._owner.import_records(arguments["records"], arguments["slots"])
                self.ring_tailers()
                return {"effective": effective}
            case "drop":
                is_done = self._owner.drop_slots(arguments["slots"], DROP_SLICE_US)
                self.ring_tailers()
                return {"done": is_done}
            case "log_libraries" if not self.paused:
                log_libraries(self._owner, self._log, again=True)
                self.ring_tailers()
            case "barrier":
                self._owner.barrier(arguments["slots"])
            case "role":
                self._open_region()
                self._note_needs()
                self._pause(is_paused=bool(arguments["paused"]), is_replica=bool(arguments["replica"]))
                # Paused means no effects at all, not even expiry: the successor must end at the same place.
                self._owner.configure(replica=bool(arguments["replica"]) or self.paused, epoch=int(arguments["epoch"]))
                if arguments["replica"]:
                    _engine.unblock_writers(self._owner)
                    self.import_lock.release()
                self._owner.raise_stamp(int(arguments.get("stamp", 0)))
                self._owner.set_primary(str(arguments["primary"]))
                self._log.info("role", **arguments)
                return {"position": self._owner.log_position}
        # "nothing" and "barrier": how far its log is; between two batches, so that all with such a stamp is in it.
        return {"shard": self._shard, "position": self._owner.log_position, "stamp": self._owner.last_stamp}

    def _add_piece(self, at: int, data: bytes, size: int) -> Any:
        """A call that exceeds the message size comes in pieces. The last one gets its result."""
        if at not in (0, len(self._pieces)):
            raise ValueError(f"a piece at byte {at} follows {len(self._pieces)} bytes")
        self._pieces[at:] = data
        if len(self._pieces) < size:
            return {}
        name, arguments = codec.decode_control(bytes(self._pieces))
        self._pieces = bytearray()
        return self.call(name, arguments)

    def _pause(self, *, is_paused: bool, is_replica: bool) -> None:
        """Writes that were on their way here during a demotion get UNAVAILABLE, not READONLY, if a retry will be forwarded."""
        forwards = is_replica and self._region is not None and bool(self._region.word(Word.FORWARD_WRITES))
        has_grace = forwards and not is_paused and (self.paused or not self._owner.is_replica)
        self._grace_until = (self._grace_until or time.monotonic() + FORWARD_GRACE_S) if has_grace else 0.0
        self.paused = is_paused or has_grace

    def close(self) -> None:
        if self._bell is not None:
            self._bell.close()


_latest: tuple[bytes, dict[str, Any]] = codec.encode_options({}), {}
"""Options as they came last, and what they say."""


def split_options(payload: bytes) -> tuple[dict[str, Any], bytes]:
    """Options (not to be changed) and batch of a payload with the flag OPTIONS. Raises ProtocolError."""
    global _latest
    if type(payload) is not bytes:
        raise ProtocolError("options are not bytes")
    # A client sends the same ones with each request.
    encoded, options = _latest
    if payload.startswith(encoded):
        return options, payload[len(encoded) :]
    options, size = codec.decode_options(payload)
    if unknown := options.keys() - _OPTIONS:
        raise ProtocolError(f"unknown request option {min(unknown)[:40]!r}")
    for name in _NUMBERS & options.keys():
        if type(options[name]) is not int or options[name] < 0:
            raise ProtocolError(f"the option {name} is {options[name]!r}, not a number")
    _latest = payload[:size], options
    return options, payload[size:]
