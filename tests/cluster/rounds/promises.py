"""What docs/reference/guarantees.md promises after the faults of a round. No I/O.

Where the outcome depends on timing that a test cannot see, nothing is promised.
"""

from dataclasses import dataclass, field

from tests.cluster.rounds.plans import (
    DNS_CONDITIONS,
    EARLY_CONDITIONS,
    ETCD_CONDITIONS,
    ETCD_REFUSALS,
    Layout,
    Round,
)

_GONE = ("away", "down", "isolated")
"""Troubles after which the other nodes of the set go on without this one."""


@dataclass
class Damage:
    """What a round has done. Nodes are given by their `NodePlan`."""

    layout: Layout
    round: Round
    troubles: list = field(default_factory=list)
    """Each node that has a lasting condition or is "down", with that word."""
    stopped: set = field(default_factory=set)
    """The victims of the restart."""
    resynced: set = field(default_factory=set)
    """Nodes that began a sync before the victims had stopped. They may lack any key."""
    lacked_standby: set = field(default_factory=set)
    """Sets that had no standby when a fault struck."""
    moves_huge_slot: bool = False
    """Whether one of the moving slots may be too large for the target."""

    def _wiped(self, name):
        restart = self.round.restart
        return {node for node in self.stopped if node.set == name and restart.loses != "nothing"}

    def _has_disk(self, node):
        is_lost = node in self.stopped and self.round.restart.loses == "memory and disk"
        return node.persistence != "none" and not is_lost

    def _has_resynced(self, name):
        return any(node.set == name for node in self.resynced)

    # --- safety ----------------------------------------------------------------------------------------

    def may_evict(self, *, has_ttl):
        restart, policy = self.round.restart, self.layout.policy
        is_short = self.round.fills_cache or self.round.has("full /dev/shm")
        is_short = is_short or (restart is not None and restart.has_smaller_limit)
        return is_short and (policy.startswith("allkeys") or (has_ttl and policy.startswith("volatile")))

    def keeps_old_keys(self, sets):
        """Keys that all nodes had in memory and on disk. `sets`: their owner, then any target."""
        source, *target = sets
        wiped = self._wiped(source)
        copies = (node for node in self.layout.members(source) if node not in self.resynced)
        has_copy = not wiped or any(node not in wiped or self._has_disk(node) for node in copies)
        return has_copy and all(self._keeps_moved_keys(source, name) for name in target)

    def _keeps_moved_keys(self, source, target):
        """A move never lowers a key's durability."""
        if not self._wiped(target):
            return True
        if self._has_resynced(target):
            return False
        has_standby = target not in self.lacked_standby and not (self.round.conditions or self.round.mishap)
        if len(self._wiped(target)) == 1 and (self.layout.ack == "1" or has_standby):
            return True
        was_on_disk = all(node.persistence != "none" for node in self.layout.members(source))
        return was_on_disk and all(map(self._has_disk, self.layout.members(target)))

    def keeps_new_writes(self, sets, ack):
        """Writes that were acknowledged during the round."""
        return all(self._keeps_new_writes(name, ack, is_moved=name != sets[0]) for name in sets)

    def _keeps_new_writes(self, name, ack, *, is_moved):
        first, *others = self.layout.members(name)
        if not self._wiped(name):
            return True
        if not others:
            return first.persistence == "always" and self._has_disk(first)
        has_two_copies = ack == 1 and (not is_moved or self.layout.ack == "1")
        return has_two_copies and len(self._wiped(name)) == 1 and not self._has_resynced(name)

    def keeps_transactions_atomic(self, sets, ack):
        """Not at a replica that is promoted after a sync, or whose relay dies together with the primary."""
        restart, mishap = self.round.restart, self.round.mishap
        if mishap is not None and mishap.kind == "relay is killed":
            return False
        if len(sets) > 1 and not self.keeps_new_writes(sets, ack):
            # Slots may move in several parts, so the set that loses data may own only some of the keys.
            return False
        is_wide = restart is not None and restart.who in ("set", "all")
        return not any(
            len(self.layout.members(name)) > 1 and (is_wide or self._has_resynced(name)) for name in sets
        )

    # --- liveness --------------------------------------------------------------------------------------

    def may_lack_memory(self):
        """Whether OOM is a correct answer to a small write."""
        restart = self.round.restart
        is_full = self.round.fills_cache or (restart is not None and restart.has_smaller_limit)
        return self.round.has("full /dev/shm") or (is_full and not self.layout.policy.startswith("allkeys"))

    def completes_move(self):
        """Whether the command must succeed."""
        plan = self.round
        may_not_fit = self.moves_huge_slot or (
            plan.fills_cache and not self.layout.policy.startswith("allkeys")
        )
        if plan.has(*EARLY_CONDITIONS) or may_not_fit:
            return False
        return plan.phase.kind == "has received slots" or not (plan.conditions or plan.mishap or plan.restart)

    def promised_acks(self, name):
        """While the conditions last, a write to this set must succeed with each of these values of `ack`."""
        plan, size = self.round, len(self.layout.members(name))
        troubles = [(node, kind) for node, kind in self.troubles if node.set == name]
        stopped = {node for node in self.stopped if node.set == name}
        has_mishap = plan.mishap is not None and plan.mishap.set == name
        is_unprotected = size > 1 and name in self.lacked_standby
        if plan.has("DNS times out for all") or (plan.has(*DNS_CONDITIONS) and has_mishap):
            return ()
        if stopped and plan.restart.has_smaller_limit and not self.layout.policy.startswith("allkeys"):
            # A node refuses to start if it cannot load all keys that it must keep.
            return ()
        if plan.has(*ETCD_CONDITIONS):
            is_calm = not (troubles or stopped or is_unprotected)
            return (0,) if is_calm and (plan.has(*ETCD_REFUSALS) or not has_mishap) else ()
        if not troubles:
            return (0, 1) if size > 1 and not self.may_lack_memory() else (0,)
        (node, kind), *more = troubles
        if more or size == 1 or kind == "client port blocked" or (is_unprotected and kind != "away"):
            return ()
        if plan.phase is not None and (plan.phase.kind, plan.phase.set) == ("in a full sync", name):
            return ()
        if kind == "down" and has_mishap:
            return ()
        # A node that has lost its memory waits up to 60 s for a silent one, which may have newer data.
        if stopped - {node} and (len(stopped) > 1 or (self._wiped(name) and kind != "full disk")):
            return ()
        return (0, 1) if size > 2 and kind in _GONE and not self.may_lack_memory() else (0,)
