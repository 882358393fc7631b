"""The instance or cluster that an import writes to: its lock, the import's state, and the writes."""

import contextlib
import json
import secrets
import struct
from collections import Counter
from dataclasses import asdict, dataclass
from typing import Any, Final, NamedTuple

import msgpack

from shmcache._engine import EXACT_KEYSPACE, SLOT_COUNT, Batches, has_error
from shmcache.client.routing.exchange import Request, batch_bytes, exchange, sole
from shmcache.errors import (
    CacheTimeout,
    Moved,
    NotReached,
    OutOfMemory,
    ProtocolError,
    ReadOnly,
    ResponseError,
    ShardFull,
    ShmcacheError,
    StalePlan,
    Unavailable,
    Wider,
    WrongSet,
)
from shmcache.limits import FOLLOW_FRAME_BYTES, FOLLOW_PROBE_TIMEOUT_S
from shmcache.protocol.wire import frames
from shmcache.protocol.wire.codec import decode_results, encode_commands, encode_control, encode_options

from ..common.connection import open_client, parse_target
from ..common.sets import find_cluster
from ..moving.aof_files import Command
from ..moving.loading import ImportFailed
from .rewriting import FLUSH_ALL, ForAllSets, described, split_by_key
from .saving import Primary
from .source import key_counts

_NOT_REPEATABLE: Final = [("INCR", b"")]
"""Stands for the commands of a frame, so that `exchange` does not resend one whose reply was lost."""
_TRANSIENT: Final = (Unavailable, CacheTimeout, NotReached, Moved, Wider, StalePlan, ReadOnly)


class Disturbed(ShmcacheError):
    """It is unknown which writes the target has, so it needs a new copy."""


class LockLost(ImportFailed):
    def __init__(self) -> None:
        super().__init__(
            "this import no longer holds the target's lock: another import or --abort took it, or the target "
            "restarted or failed over. The target's data may be incomplete"
        )


class Position(NamedTuple):
    """In the replication stream of one primary."""

    history: str
    offset: int
    database: int


@dataclass
class State:
    """What an import tells its successor. The first worker of the target keeps it."""

    source: str = ""
    writer: str = ""
    """The process that has stored it. Empty if the worker has lost it."""
    beat: int = 0
    """Grows while the import runs."""
    positions: dict[str, Position] | None = None
    """Of each primary. Set only while no import applies commands."""
    has_ended: bool = False
    settings: dict[str, dict[str, str]] | None = None
    """From the opening of the target to the end of the cutover: the former settings of the source's nodes."""
    is_written: bool = False
    """Whether the opened target may have taken a write."""
    is_aborted: bool = False

    @property
    def needs_pause(self) -> bool:
        return self.settings is not None and not self.is_aborted

    @property
    def histories(self) -> set[str]:
        return {position.history for position in (self.positions or {}).values()}

    @classmethod
    def parse(cls, note: bytes) -> "State":
        state = cls(**json.loads(note or b"{}"))
        state.positions = state.positions and {name: Position(*row) for name, row in state.positions.items()}
        return state


class Lock(NamedTuple):
    """What each worker has, and the notes of the first one."""

    tokens: list[int]
    unwritten: list[bool]
    """Whether the worker has admitted no write since it was unlocked."""
    state: State
    request: dict[str, Any]
    """From a successor: the history and offset of each primary from which it can continue."""


class Target:
    """Raises LockLost, Disturbed, ImportFailed, and the client's errors."""

    def __init__(self, url: str | None, timeout: float, stack: contextlib.ExitStack) -> None:
        self._timeout, self.token = timeout, 0
        self.state, self._writer = State(), secrets.token_hex(8)
        urls: list[str | None] = [url]
        self._set_of = bytes(2 * SLOT_COUNT)
        if sets := find_cluster(parse_target(url), timeout):
            with sets:
                primaries = list(sets.read_each(lambda primary: primary).values())
            if any(primary.topology["cluster"]["is_moving"] for primary in primaries):
                raise ImportFailed("slots of the target are moving: import when the move has ended")
            primaries = [primary for primary in primaries if primary.served.mask]
            urls = [primary.node.url for primary in primaries]
            masks = list(enumerate(primary.served.mask for primary in primaries))
            owners = (next(at for at, mask in masks if mask >> slot & 1) for slot in range(SLOT_COUNT))
            self._set_of = struct.pack(f"<{SLOT_COUNT}H", *owners)
        self._clients = [stack.enter_context(open_client(one, timeout)).open() for one in urls]
        self._clients = [client._pinned_to(client._route) for client in self._clients]
        self.primaries = [
            Primary(client, parse_target(one).instance)
            for client, one in zip(self._clients, urls, strict=True)
        ]
        self._slots = [client._route.slots for client in self._clients]
        self._workers = [(at, shard) for at, slots in enumerate(self._slots) for shard in range(slots.shards)]
        self.batches = self._new_batches()

    def _new_batches(self) -> Batches:
        frame_bytes = min(FOLLOW_FRAME_BYTES, *(batch_bytes(client._route) for client in self._clients))
        return Batches(
            self._set_of, [(slots.table.packed, slots.shards) for slots in self._slots], frame_bytes
        )

    def _exchange(self, requests: list[tuple[int, Request]], timeout: float = 0) -> None:
        for at, client in enumerate(self._clients):
            if own := [request for number, request in requests if number == at]:
                client._drive(exchange(client._route, own, client._deadline(timeout or self._timeout)))

    # --- the lock ---
    def _call(self, arguments: list[dict[str, Any]], timeout: float = 0) -> Lock:
        """For as many workers as there are `arguments`. Returns what they had before."""
        requests = [
            (
                at,
                Request(
                    shard, self._slots[at].slot_of[shard], frames.CONTROL, encode_control("import_lock", own)
                ),
            )
            for (at, shard), own in zip(self._workers, arguments, strict=False)
        ]
        self._exchange(requests, timeout)
        try:
            found = [sole(request) for _, request in requests]
        except ProtocolError as error:
            raise ImportFailed(f"the target cannot be locked: {error}") from None
        tokens, unwritten = [one["token"] for one in found], [one["is_unwritten"] for one in found]
        return Lock(
            tokens, unwritten, State.parse(found[0]["state"]), json.loads(found[0]["request"] or b"{}")
        )

    def read_lock(self) -> Lock:
        return self._call([{}] * len(self._workers))

    def _notes(self) -> dict[str, Any]:
        """A successor repeats its request, so that of a killed one lapses."""
        self.state.writer = self._writer
        state = json.dumps(asdict(self.state)).encode()
        return {"state": state, "request": b"", "keeps": self.state.settings is not None}

    def successor(self) -> State | None:
        """The state that another process has stored. It restores a state that the worker has lost."""
        with contextlib.suppress(ShmcacheError):
            found = self._call([{}], FOLLOW_PROBE_TIMEOUT_S).state
            if not found.writer:
                self._call([{"held": self.token} | self._notes()], FOLLOW_PROBE_TIMEOUT_S)
            elif found.writer != self._writer:
                return found
        return None

    def _set_tokens(self, held: list[int], token: int) -> Lock:
        # The first worker decides between two imports.
        first = self._call([{"held": held[0], "token": token} | self._notes()])
        if first.tokens[0] not in (held[0], token or held[0]):
            raise LockLost
        rest = self._call([{}, *({"held": one, "token": token} for one in held[1:])])
        self.token = token
        # A control call may be sent twice.
        if any(
            found not in (one, token or one) for found, one in zip(rest.tokens[1:], held[1:], strict=True)
        ):
            raise LockLost
        return first._replace(unwritten=first.unwritten + rest.unwritten[1:])

    def lock(self, held: list[int] | None = None) -> Lock:
        """With a new token, so that no earlier frame takes effect later. `held`: the present tokens."""
        return self._set_tokens(held or [self.token] * len(self._workers), 1 + secrets.randbits(62))

    def unlock(self, held: list[int] | None = None) -> None:
        self._set_tokens(held or [self.token] * len(self._workers), 0)

    def publish(self) -> Lock:
        """Store `state`, and check the lock."""
        self.state.beat += 1
        note = {"held": self.token} | self._notes()
        found = self._call([note, *[{}] * (len(self._workers) - 1)])
        if set(found.tokens) != {self.token}:
            raise LockLost
        return found

    def request_stop(self, token: int, request: dict[str, Any]) -> Lock:
        return self._call([{"held": token, "request": json.dumps(request).encode()}])

    # --- data ---
    def key_counts(self) -> Counter[int]:
        self.flush()
        infos = (client.info(EXACT_KEYSPACE.decode()) for client in self._clients)
        return sum(map(key_counts, infos), Counter())

    def has_libraries(self) -> bool:
        return any(client.function_list() for client in self._clients)

    def discard(self) -> None:
        """Drop the commands that were not sent yet."""
        self.batches = self._new_batches()

    def clear(self) -> None:
        self.discard()
        self.lock()
        self.add([ForAllSets(FLUSH_ALL), ForAllSets([b"FUNCTION", b"FLUSH"])])

    def add(self, unit: list[Command | ForAllSets]) -> None:
        """The commands between those for all sets are atomic."""
        commands: list[Command] = []
        for command in unit:
            if isinstance(command, ForAllSets):
                self._add(commands)
                commands = []
                self._run_everywhere(command.command)
            else:
                commands.append(command)
        self._add(commands)

    def _add(self, commands: list[Command]) -> None:
        if not self.batches.add(commands):
            for command in split_by_key(commands):
                self.batches.add([command])
        if self.batches.is_full:
            self.flush()

    def _run_everywhere(self, command: Command) -> None:
        self.flush()
        payload = encode_commands([(command[0].decode(), *command[1:])])
        flags = frames.SCRIPTS if command[0] == b"FUNCTION" else 0
        wave = [(at, 0, slots.slot_of[0], flags, payload) for at, slots in enumerate(self._slots)]
        for _, reply in self._send(wave):
            # Each primary of a Redis Cluster deletes the same library.
            if b"Library not found" not in reply:
                _check(payload, reply)

    def _send(self, wave: list[tuple[int, int, int, int, bytes]]) -> list[tuple[bytes, bytes]]:
        """The payload and the reply of each frame."""
        options = encode_options({"import": self.token})
        requests = [
            (
                at,
                Request(
                    shard,
                    slot,
                    flags | frames.OPTIONS,
                    options + payload,
                    _NOT_REPEATABLE,
                    plan=self._slots[at].tag,
                ),
            )
            for at, shard, slot, flags, payload in wave
        ]
        self._exchange(requests)
        found = []
        for (*_, payload), (_, request) in zip(wave, requests, strict=True):
            if not isinstance(request.outcome, bytes):
                raise _failure(request.outcome, _commands(payload))
            found.append((payload, request.outcome))
        return found

    def flush(self) -> None:
        while wave := self.batches.take_wave():
            for payload, reply in self._send(wave):
                _check(payload, reply)

    def read(self, commands: list[Command]) -> dict[tuple[bytes, ...], Any]:
        """The result of each command, after all that was added. Expired keys are visible."""
        self.flush()
        for command in commands:
            self.batches.add([command])
        found: dict[tuple[bytes, ...], Any] = {}
        while wave := self.batches.take_wave():
            for payload, reply in self._send(wave):
                _check(payload, reply)
                found.update(zip(map(tuple, _commands(payload)), decode_results(reply), strict=True))
        return found


def _commands(payload: bytes) -> list[Command]:
    return list(msgpack.unpackb(payload, raw=True))


def _check(payload: bytes, reply: bytes) -> None:
    if has_error(reply):
        for command, result in zip(_commands(payload), decode_results(reply), strict=True):
            if isinstance(result, Exception) and command[0] != b"MULTI":
                raise _failure(result, [command])


def _failure(error: Any, commands: list[Command]) -> ShmcacheError:
    if isinstance(error, ResponseError) and error.code == "NOTLOCKED":
        return LockLost()
    if isinstance(error, _TRANSIENT):
        return Disturbed(str(error))
    what = described(next(command for command in commands if command[0] != b"MULTI"))
    if isinstance(error, OutOfMemory | ShardFull):
        return ImportFailed(f"the data does not fit into the target ({what}: {error}): give it more memory")
    if isinstance(error, WrongSet):
        return ImportFailed(
            f"cannot apply {what}: it needs another replica set, or slots of the target moved"
        )
    return ImportFailed(f"cannot apply {what}: {error}")
