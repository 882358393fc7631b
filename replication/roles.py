"""Role changes. `Roles.change` is the one that is in progress:

    None        the role is settled
    Demotion    a former primary follows an upstream that has not accepted it yet
    Promotion   the links are closed, and the paused workers apply what was received

A new request replaces that state, so each continuation checks it first. A switchover is not such a state: its
pause must outlast a demotion that is undone, because the replica that it asked may be a primary by then.
"""

import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any, Protocol

from shmcache.errors import ConfigError, LimitExceeded, ResponseError
from shmcache.limits import ROLE_CHANGES_MAX, SWITCHOVER_S_MAX
from shmcache.protocol.shm.names import check_address
from shmcache.protocol.shm.replication import Fork, Identity, ReplicationRegion, Word, new_identity

from .acks import Acknowledgements
from .barriers import Barriers
from .fencing import Ask, Fencer
from .greeting import followed_directly
from .libraries import Libraries
from .lineage import Lineage
from .receiving.applying import Applier, delete_all
from .receiving.arrivals import Arrivals
from .receiving.link import Link
from .settings import RelayOptions
from .switchover import Switchover
from .wires import Request

Done = Callable[[], None]
Reply = Callable[[Exception | None], None]


def nothing() -> None:
    pass


class Demotion:
    """It is undone if the upstream turns out to follow this instance."""


@dataclass(frozen=True, slots=True)
class Promotion:
    epoch: int
    """0 stands for the next one."""


class Node(Protocol):
    """What a role change needs of the `Relay`."""

    identity: Identity
    region: ReplicationRegion
    applier: Applier
    acks: Acknowledgements
    arrivals: Arrivals
    libraries: Libraries
    lineage: Lineage
    links: dict[str, Link]
    source: Link | None

    def update_identity(self, **changes: Any) -> None: ...
    def heads(self) -> dict[int, int]: ...
    def follow(self, address: str, done: Done) -> None: ...
    def drop_links(self) -> None: ...
    def save(self) -> None: ...


class Roles:
    """A `done` callback runs when all workers have the new role."""

    def __init__(self, node: Node, settings: RelayOptions, ask: Ask, request: Request, log: Any) -> None:
        self._node, self._settings, self._ask, self._request, self._log = node, settings, ask, request, log
        self.change: Demotion | Promotion | None = None
        self.paused = False
        """Writes are refused because of a switchover, or by the agent's orders."""
        self._switchover: Switchover | None = None
        self._fencer: Fencer | None = None
        self._barriers = Barriers()
        self._stamp_floor = 0

    @property
    def _is_primary(self) -> bool:
        return self._node.identity.role == "primary"

    @property
    def needs_ticks(self) -> bool:
        return bool(self._barriers or self._switchover or self._fencer)

    def tick(self, now: float) -> None:
        if self._fencer is not None:
            self._fencer.tick(now)
            if self._fencer.done:
                self._fencer = None
                self._node.update_identity(fence="")
        self._barriers.tick(now)
        if self._switchover is not None:
            self._drive_switchover(self._switchover, now)

    def tell_workers(self, done: Done = nothing) -> None:
        identity = self._node.identity
        arguments = {
            "replica": identity.role == "replica",
            "primary": identity.upstream,
            "epoch": identity.epoch,
            "paused": self.paused or isinstance(self.change, Promotion),
            "stamp": self._stamp_floor,
        }
        self._node.applier.everywhere("role", arguments, done)

    def _admit(self) -> None:
        if self._barriers.is_full:
            raise LimitExceeded(
                f"{ROLE_CHANGES_MAX} role changes are already waiting for the workers (ROLE_CHANGES_MAX)"
            )

    # --- becoming a replica -------------------------------------------------------------------------
    def demote(self, address: str, reply: Reply) -> None:
        """Become a replica of `address`, unless that follows this instance. Raises ShmcacheError."""
        check_address(address)
        if self._settings.peers:
            raise ConfigError("this instance has active-active peers, so it cannot also be a replica")
        self._admit()
        self._node.lineage.look_into(address, partial(self._demote_checked, address, reply))

    def _demote_checked(self, address: str, reply: Reply, error: Exception | None) -> None:
        if error is not None:
            return reply(error)
        was_primary = self._is_primary
        self.replicate(address, self._barriers.add(partial(reply, None)))
        self.change = Demotion() if was_primary else None

    def replicate(self, address: str, done: Done = nothing, *, reconnect: bool = False) -> None:
        """Become a replica of `address` without a check. `reconnect` replaces a link to that address."""
        node = self._node
        is_following = not self._is_primary and node.identity.upstream == address and node.links
        if is_following and not reconnect and not isinstance(self.change, Promotion):
            return self.tell_workers(done)
        self._log.info("becoming a replica", upstream=address)
        self.change = self._fencer = None
        # Before the router forwards anything: they are of another upstream, and of other shards.
        node.arrivals.forget()
        node.region.store(Word.UPSTREAM_SHARDS, 0)
        node.update_identity(role="replica", upstream=address, fence="")
        node.follow(address, done)

    def on_welcome(self) -> None:
        """An upstream has accepted a link."""
        if isinstance(self.change, Demotion):
            self.change = None
        if not self._is_primary and self._switchover is None:
            self._resume()

    def on_circle(self, address: str) -> None:
        """The upstream follows this instance. It did not answer when `demote` checked that."""
        if isinstance(self.change, Demotion):
            text = "staying the primary: the requested upstream is a replica of this instance"
            self._log.error(text, upstream=address)
            self.change = None
            self._node.drop_links()
            self._node.update_identity(role="primary", upstream="", syncing=False)
            self.tell_workers()

    def fenced(self, epoch: int, router: str) -> bool:
        """Another instance claims to have replaced this one. Returns whether this one is a replica now."""
        if not self._is_primary:
            return True
        if epoch <= self._node.identity.epoch:
            return False
        self._log.warning("replaced by another primary", primary=router, epoch=epoch)
        switchover, self._switchover, self.paused = self._switchover, None, False
        if switchover is not None and switchover.target.router == router:
            # Its call `promoted` was lost.
            switchover.reply({"primary": router, "epoch": epoch})
        if router:
            self.replicate(router)
        else:
            self._node.update_identity(role="replica", upstream="")
            self.tell_workers()
        return True

    def lower_epoch(self, epoch: int) -> None:
        """In a cluster, etcd decides. A higher epoch, from before etcd lost data, would fence the primary."""
        if (own := self._node.identity.epoch) > epoch:
            self._log.warning(
                "following a primary with a lower epoch than this node's data", epoch=epoch, own=own
            )
            self._node.update_identity(epoch=epoch)

    def stand_aside(self, done: Done) -> None:
        """In a cluster: follow no instance. The workers keep their role, and have no lease."""
        self.change = None
        self._node.drop_links()
        self.tell_workers(done)

    # --- becoming the primary -----------------------------------------------------------------------
    def promote(self, reply: Reply, epoch: int = 0) -> None:
        """Outside a cluster: become the primary, with a new epoch. Raises LimitExceeded."""
        self._admit()
        if self._is_primary or self._switchover is None:
            self._resume()
        promotion = Promotion(epoch)
        if self._is_primary:
            return self._finish_promote(promotion, reply)
        self._drain(promotion, self._barriers.add(partial(self._finish_promote, promotion, reply)))

    def _finish_promote(self, promotion: Promotion, reply: Reply) -> None:
        # Of concurrent requests the first one promotes, and all succeed.
        if isinstance(self.change, Promotion):
            self._become_primary(promotion.epoch or self._node.identity.epoch + 1)
        if not self._is_primary:
            upstream = self._node.identity.upstream
            return reply(ConfigError(f"the instance became a replica of {upstream} during its promotion"))
        self.tell_workers(self._barriers.add(partial(reply, None)))

    def lead(self, epoch: int, stamp: int, done: Done, *, is_paused: bool) -> None:
        """In a cluster: be the primary of this epoch, with stamps above `stamp`."""
        self.paused, self._stamp_floor = is_paused, stamp
        self.change = promotion = Promotion(epoch)
        if self._is_primary and not self._node.identity.syncing:
            return self._finish_lead(promotion, done)
        self._drain(promotion, partial(self._finish_lead, promotion, done))

    def _finish_lead(self, promotion: Promotion, done: Done) -> None:
        if self.change is not promotion:
            return
        if self._node.identity.syncing:
            self._log.warning("promoted during a full sync: the incomplete data are deleted")
            return delete_all(self._node.applier, partial(self._lead_empty, promotion, done))
        if not self._is_primary:
            self._become_primary(promotion.epoch)
        self.change = None
        self._node.update_identity(epoch=promotion.epoch, followed={})
        self.tell_workers(done)

    def _lead_empty(self, promotion: Promotion, done: Done) -> None:
        if self.change is promotion:
            self._node.source = None
            self._node.region.store(Word.STALE_MARKS, 0)
            self._node.update_identity(syncing=False, followed={}, history=new_identity().history, fork=None)
            self._finish_lead(promotion, done)

    def _drain(self, promotion: Promotion, drained: Done) -> None:
        for link in self._node.links.values():
            link.close()
        # The workers pause, so a write that overtakes the role change is retried instead of refused.
        self.change = promotion
        self.tell_workers(drained)

    def _become_primary(self, epoch: int) -> None:
        node = self._node
        node.save()
        upstream, fork = node.identity.upstream, node.identity.fork
        if (followed := followed_directly(node.identity)) is not None:
            fork = Fork(followed.history, epoch, followed.positions, node.heads(), followed.exact)
        if node.identity.syncing:
            self._log.warning("promoted in the middle of a full sync: the data are a mixture of old and new")
            node.region.store(Word.STALE_MARKS, 1)
        node.drop_links()
        node.source = self.change = None
        # In a cluster the lease has fenced the former primary.
        fence = "" if self._settings.in_cluster else upstream
        node.update_identity(
            role="primary", upstream="", epoch=epoch, followed={}, fork=fork, syncing=False, fence=fence
        )
        self._log.info("promoted", epoch=epoch)
        self.start_fencing()

    def start_fencing(self) -> None:
        """Notify the former primary, if there is one that does not know of its successor yet."""
        if address := self._node.identity.fence:
            self._fencer = Fencer(address, self._ask, self._fence_arguments)

    def _fence_arguments(self) -> dict[str, Any]:
        identity = self._node.identity
        return {"epoch": identity.epoch, "router": self._settings.announce, "replica": identity.replica_id}

    # --- switchover ---------------------------------------------------------------------------------
    def switchover(self, to: str, reply: Callable[[Any], None]) -> None:
        """Hand the role over to a replica, given by its name, id or address. Raises ConfigError."""
        if not self._is_primary:
            raise ConfigError("only a primary can start a switchover")
        now, acks = time.monotonic(), self._node.acks
        connected = [one for one in acks.followers.values() if one.is_connected(now)]
        found = [one for one in connected if to in (one.replica_id, one.name, one.router)]
        if len(found) != 1:
            raise ConfigError(
                f"{len(found)} connected replicas are named {to!r}; a switchover needs exactly one"
            )
        if not found[0].router:
            raise ConfigError(f"{to!r} does not announce an address: start it with --listen or --announce")
        self.paused, heads = True, self._node.heads()
        close = [one for one in connected if acks.is_close(one, heads)]
        self._switchover = Switchover(found[0], now + SWITCHOVER_S_MAX, reply, close)
        self._log.info("switchover started", to=found[0].name)
        self.tell_workers(self._switchover.writes_have_stopped)

    def promoted(self, replica_id: str, epoch: int) -> None:
        """The replica that was asked has taken the role."""
        switchover = self._switchover
        if switchover is not None and switchover.target.replica_id == replica_id:
            self._switchover, self.paused = None, False
            self.replicate(switchover.target.router)
            switchover.reply({"primary": switchover.target.router, "epoch": epoch})

    def _drive_switchover(self, switchover: Switchover, now: float) -> None:
        node, target = self._node, switchover.target
        if switchover.ready_to_hand_over(node.heads(), now):
            arguments = {"epoch": node.identity.epoch + 1, "libraries": node.libraries.digest()}
            self._request(target.route, "promote", arguments)
            switchover.asked_at = now
        if now <= switchover.until:
            return
        if switchover.asked_at is None:
            self._log.warning("switchover aborted: the replica did not catch up in time", to=target.name)
            switchover.reply(
                ResponseError("TIMEOUT", "the replica did not catch up in time; nothing has changed")
            )
            return self._resume()
        # The replica may have taken the role, so writes stay paused until it says so.
        self._log.error(
            "the replica has not answered the switchover request; writes are refused until its role is known",
            to=target.name,
        )
        advice = "`shmcache promote` makes this instance the primary again"
        switchover.reply(ResponseError("UNAVAILABLE", f"the replica has not answered; {advice}"))
        self._switchover = None

    def _resume(self) -> None:
        if self.paused:
            self.paused, self._switchover = False, None
            self.tell_workers()
