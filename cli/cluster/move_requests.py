"""What each command that moves slots asks for, and when it is refused. No I/O.

Plans start from the owners after the queued moves, so a repeated command only waits for those.
Each function raises ConfigError or Unavailable instead of returning a request that cannot succeed.
"""

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from fractions import Fraction
from typing import Final, NamedTuple

from shmcache.errors import ConfigError
from shmcache.limits import CLUSTER_SETS_MAX, MOVE_EVICTING_PARTS, MOVES_MAX, SLOT_RANGES_MAX
from shmcache.option_values import format_size
from shmcache.protocol.wire.moves import Move
from shmcache.protocol.wire.slot_owners import SlotOwners, mask_of, text_of
from shmcache.server.common.function_libraries import NONE, digest_of

from . import move_plans
from .move_plans import Counts, Transfer
from .survey import Answer, Survey

NO_LIBRARIES: Final = digest_of(NONE)
_WEIGHT: Final = re.compile(r"(.+)=(\d{1,9}(?:\.\d{1,9})?)", re.ASCII)
_WAIT: Final = "wait for the end, or run `shmcache cluster cancel-moves`"


@dataclass(frozen=True, slots=True)
class Request:
    owners: SlotOwners
    """What `slots` must be before the moves: etcd's value, or that with an added set."""
    queued: Sequence[Move]
    """Moves in etcd that belong to the request."""
    transfers: Sequence[Transfer]
    """What is still to be queued."""

    @property
    def sets(self) -> list[str]:
        return sorted({name for one in self.transfers for name in (one.source, one.target)})


class Usage(NamedTuple):
    """Of a set's primary."""

    used_bytes: int
    memory_bytes: int
    evicts: bool = False

    @property
    def free_bytes(self) -> int:
        return max(0, self.memory_bytes - self.used_bytes)


def transfer_of(move: Move) -> Transfer:
    return Transfer(move.source, move.target, mask_of(move.slots))


def _added_set(survey: Survey, name: str) -> str:
    if survey.choose_set(name) not in survey.owners.ranges:
        raise ConfigError(f"set {name} has not been added: run `shmcache cluster add-set {name}`")
    return name


def move_slots(survey: Survey, ranges: str, target: str) -> Request:
    try:
        mask = mask_of(ranges)
    except ValueError as error:
        raise ConfigError(f"{error}; expected ranges like 0-99,200") from None
    if not mask:
        raise ConfigError("no slots are given; expected ranges like 0-99,200")
    registry = survey.current_registry()
    owners, target = registry.owners, _added_set(survey, target)
    queued = [move for move in registry.moves.queue if mask_of(move.slots) & mask]
    for move in queued:
        if move.target != target:
            shared = text_of(mask_of(move.slots) & mask).partition(",")[0]
            raise ConfigError(f"slots {shared} overlap a move from {move.source} to {move.target}: {_WAIT}")
    planned = move_plans.after(owners, map(transfer_of, registry.moves.queue))
    if len(planned.moved(mask, target).runs) > max(SLOT_RANGES_MAX, len(planned.runs)):
        raise ConfigError(f"the slots would be in more than {SLOT_RANGES_MAX} ranges: move longer ranges")
    transfers = (Transfer(name, target, planned.mask(name) & mask) for name in owners.sets if name != target)
    return Request(owners, queued, [one for one in transfers if one.mask])


def rebalance(survey: Survey, weights: Iterable[str]) -> Request:
    owners, given = survey.current_registry().owners, dict[str, Fraction]()
    for text in weights:
        if (match := _WEIGHT.fullmatch(text)) is None or match[1] in given:
            raise ConfigError(f"--weight {text}: expected SET=N once for a set, with a number like 2 or 0.5")
        given[_added_set(survey, match[1])] = Fraction(match[2])
    if not any(given.get(name, 1) for name in owners.sets):
        raise ConfigError("--weight: at least one set needs a weight above 0")
    return _towards(survey, owners, lambda counts: move_plans.weighted(counts, given))


def add_set(survey: Survey, name: str, *, has_slots: bool) -> Request:
    owners = survey.current_registry().owners
    if name not in survey.sets():
        raise ConfigError(f"set {name} has no nodes: start them with --replica-set {name} first")
    if name not in owners.ranges:
        if len(owners.ranges) >= CLUSTER_SETS_MAX:
            raise ConfigError(f"a cluster has at most {CLUSTER_SETS_MAX} sets")
        _check_nodes(survey, {*owners.sets, name})
        primary_of(survey, name)
        owners = owners.moved(0, name)
    if not has_slots:
        return Request(owners, (), ())
    return _towards(survey, owners, lambda counts: move_plans.filled(counts, name), name)


def _check_nodes(survey: Survey, sets: set[str]) -> None:
    nodes = [node for node in survey.nodes().values() if node.set in sets and not node.is_stopped]
    if plain := [node.name for node in nodes if node.has_plain_resp]:
        raise ConfigError(
            f"with several sets, Redis clients must be redirected: restart {', '.join(plain)} with "
            "--resp-cluster, and use Redis Cluster clients"
        )
    silent = [node.name for node in nodes if node.id not in survey.answers]
    if silent and not survey.owners.is_sharded:
        raise ConfigError(
            f"all nodes must learn that there is a second set, but {', '.join(silent)} did not answer: "
            "start them, or run `shmcache cluster forget`"
        )


def drain(survey: Survey, name: str) -> Request:
    owners = survey.current_registry().owners
    if survey.choose_set(name) not in owners.ranges:
        return Request(owners, (), ())
    if len(owners.ranges) == 1:
        raise ConfigError(f"set {name} is the only one, so no other can take its slots")
    return _towards(survey, owners, lambda counts: move_plans.emptied(counts, name), name)


def _towards(survey: Survey, owners: SlotOwners, goal: Callable[[Counts], Counts], name: str = "") -> Request:
    """`name`: the one set that the request is about, if there is one."""
    queue = survey.reached_registry().moves.queue
    planned = move_plans.after(owners, map(transfer_of, queue))
    transfers = move_plans.transfers_to(planned, goal(move_plans.counts_of(planned)))
    if transfers and queue:
        raise ConfigError(f"{len(queue)} other slot move(s) run or wait: {_WAIT}")
    return Request(owners, [move for move in queue if name in ("", move.source, move.target)], transfers)


def primary_of(survey: Survey, name: str) -> Answer:
    answer = survey.answers.get(survey.state(name).primary)
    if answer is None or not answer.lease_left_ms or answer.relay is None:
        raise ConfigError(f"set {name} has no primary that answers: see `shmcache cluster status`")
    return answer


def libraries_of(survey: Survey, name: str) -> str:
    """The digest of a set's function libraries."""
    relay = primary_of(survey, name).relay
    assert relay is not None
    return relay.libraries


def library_donors(request: Request, digests: Mapping[str, str]) -> dict[str, str]:
    """By target without slots and libraries: the set to copy them from. Others need equal ones."""
    donors: dict[str, str] = {}
    for source, target, _ in request.transfers:
        if digests[target] == NO_LIBRARIES != digests[source] and not request.owners.count(target):
            donors.setdefault(target, source)
    for source, target, _ in request.transfers:
        if digests[source] != digests[donors.get(target, target)]:
            raise ConfigError(
                f"the function libraries of sets {source} and {target} differ: make them equal with "
                "FUNCTION DUMP at one primary and FUNCTION RESTORE ... FLUSH at the other"
            )
    return donors


def slot_bytes(owners: SlotOwners, usage: Mapping[str, Usage]) -> dict[str, float]:
    """By set: the average memory of a slot. Nodes do not count memory by slot."""
    return {name: one.used_bytes / max(1, owners.count(name)) for name, one in usage.items()}


def _excess(owners: SlotOwners, transfers: Iterable[Transfer], usage: Mapping[str, Usage]) -> dict[str, int]:
    """By target: about how many bytes of the slots do not fit into its free memory."""
    sizes, excess = slot_bytes(owners, usage), {name: -one.free_bytes for name, one in usage.items()}
    for source, target, mask in transfers:
        excess[target] += round(mask.bit_count() * sizes[source])
    return {name: size for name, size in excess.items() if size > 0}


def evictions(
    owners: SlotOwners, transfers: Iterable[Transfer], usage: Mapping[str, Usage]
) -> dict[str, int]:
    """By target: about how many bytes it will evict."""
    return {name: size for name, size in _excess(owners, transfers, usage).items() if usage[name].evicts}


def check_memory(owners: SlotOwners, transfers: Iterable[Transfer], usage: Mapping[str, Usage]) -> None:
    for name, excess in _excess(owners, transfers, usage).items():
        if not usage[name].evicts:
            free = usage[name].free_bytes
            raise ConfigError(
                f"set {name} has {format_size(free)} of memory free and does not evict, and the slots need "
                f"about {format_size(free + excess)}: raise its --memory, or give --ignore-memory if they "
                "are smaller than the average"
            )


def move_bytes_max(evicting: Iterable[str], usage: Mapping[str, Usage]) -> dict[str, int]:
    """By target that has to evict: the size of one move. It cannot evict the keys that it is receiving."""
    return {name: usage[name].memory_bytes // MOVE_EVICTING_PARTS for name in evicting}


def new_moves(
    request: Request,
    queue: Sequence[Move],
    sizes: Mapping[str, float],
    token: str,
    bytes_max: Mapping[str, int] | None = None,
) -> list[Move]:
    """`token` makes the ids unique. `bytes_max`: as `move_bytes_max` returns it."""
    parts = move_plans.split(request.transfers, sizes, MOVES_MAX - len(queue), bytes_max)
    moves = [
        Move(id=f"{token}-{number}", source=source, target=target, slots=text_of(mask))
        for number, (source, target, mask) in enumerate(parts)
    ]
    if len(queue) + len(moves) > MOVES_MAX:
        raise ConfigError(f"at most {MOVES_MAX} slot moves can run or wait, and {len(queue)} do: {_WAIT}")
    if queue and sum(move.slots.count(",") + 1 for move in (*queue, *moves)) > SLOT_RANGES_MAX:
        raise ConfigError(f"slot moves can have at most {SLOT_RANGES_MAX} ranges in all: {_WAIT}")
    return moves
