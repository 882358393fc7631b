"""What two relays tell each other at the start, and what follows from it: pure decisions."""

from shmcache.errors import ShmcacheError
from shmcache.protocol.shm.replication import INDIRECT, Followed, Fork, Identity
from shmcache.protocol.shm.slot_table import SlotTable

from .messages import Welcome


class LinkError(ShmcacheError):
    """The link gives its connection up, and tries again later."""


class Resync(LinkError):
    """A peer's full sync needs a new handshake, which tells what that peer has seen by now."""


class Refusal(LinkError):
    """This upstream must not be followed now."""


class TooOld(Refusal):
    """The upstream's release is before the previous one."""


class Cycle(Refusal):
    """The upstream follows this instance."""


class Vacancy(Cycle):
    """It was the primary, and has lost its role in a reboot."""


def check(welcome: Welcome, own: Identity) -> None:
    """Raises Refusal if this upstream must not be followed (yet)."""
    if welcome.replica_id == own.replica_id:
        raise Refusal("the address is this instance's own")
    if welcome.syncing:
        raise Refusal(f"{welcome.instance!r} is in the middle of a full sync itself; waiting for it to finish")


def positions_to_follow(welcome: Welcome, own: Identity, own_heads: dict[int, int]) -> dict[int, int]:
    """Upstream's shard -> position from which its log can be followed. Shards that are missing need a full copy."""
    if own.syncing:
        return {}
    candidates: dict[int, int] = {}
    for followed in own.followed.values():
        if followed.history == welcome.history:
            candidates = followed.positions
    if not candidates and welcome.fork is not None and lost_writes(welcome.fork, own, own_heads) == {}:
        # It was a replica of this instance, had everything, and became the primary: the same state.
        candidates = welcome.fork.heads
    if not candidates and (direct := followed_directly(own)) is not None:
        candidates = _shared_with_sibling(welcome, direct)
    return {
        shard: candidates[shard]
        for shard in range(welcome.shards)
        if shard in candidates and welcome.oldest[shard] <= candidates[shard] <= welcome.heads[shard]
    }


def followed_directly(own: Identity) -> Followed | None:
    """A replica's positions in the logs of its latest upstream."""
    return next((followed for address, followed in own.followed.items() if address != INDIRECT), None)


def _shared_with_sibling(welcome: Welcome, own: Followed) -> dict[int, int]:
    """Shards of a promoted sibling whose slots were the same here at its promotion, and where their logs continue.

    Replicas that wrongly seem equal would differ for ever, so both sides' positions must be exact.
    """
    fork = welcome.fork
    if fork is None or fork.history != own.history or not (fork.exact and own.exact) or fork.positions.keys() != own.positions.keys():
        return {}
    table = SlotTable(len(own.positions), own.is_spread)
    unequal = {shard for shard, position in own.positions.items() if fork.positions[shard] != position}
    differing = {shard for first, last, shard in welcome.slots if not unequal.isdisjoint(map(table.shard_of, range(first, last + 1)))}
    return {shard: head for shard, head in fork.heads.items() if shard not in differing}


def lost_writes(fork: Fork, own: Identity, own_heads: dict[int, int]) -> dict[int, int] | None:
    """What a replica that became the primary had not got of this instance: own shard -> log position from which on all is lost.

    None if it never followed this history.
    """
    if fork.history != own.history:
        return None
    return {shard: fork.positions.get(shard, 0) for shard, head in own_heads.items() if fork.positions.get(shard, 0) < head}


def is_behind(welcome: Welcome, own: Identity) -> bool:
    """Whether log positions show that the upstream has every write that this replica has."""
    fork, direct = welcome.fork, followed_directly(own)
    if fork and direct and direct.exact and fork.history == direct.history:
        return all(position <= fork.positions.get(shard, -1) for shard, position in direct.positions.items())
    return any(followed.history == welcome.history for followed in own.followed.values())


def reachable(endpoint: str, through: str) -> str:
    """An endpoint as its host says it, by the host name that was used to reach that host if it listens everywhere."""
    host, _, port = endpoint.rpartition(":")
    return f"{through.rpartition(':')[0]}:{port}" if host in ("tcp://0.0.0.0", "tcp://[::]") else endpoint
