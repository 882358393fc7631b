"""Queues slot moves in etcd, waits for them and cancels them. The agents perform them."""

import contextlib
import secrets
import sys
import time
from collections.abc import Callable, Collection, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from typing import Any

from shmcache.cluster.registry import Registry
from shmcache.errors import CacheTimeout, ConfigError, ShmcacheError, Unavailable
from shmcache.limits import CLUSTER_COMMAND_POLL_S, MOVE_COMMAND_POLL_S, MOVE_COMMAND_WAIT_S
from shmcache.observation.shares import total_memory_bytes
from shmcache.protocol.shown import shown
from shmcache.protocol.wire.membership import NodeRecord, canonical, name_of
from shmcache.protocol.wire.moves import CANCELLED, Move, Moves
from shmcache.protocol.wire.slot_owners import mask_of

from ..common.progress import progress_bar
from ..common.sets import naming_set
from . import move_plans, move_requests
from .access import Access, Change
from .move_requests import NO_LIBRARIES, Request, Usage, libraries_of, primary_of, transfer_of
from .move_warnings import Protection, shortfalls
from .survey import Survey, ask, take_survey


class MoveRun:
    """One command's moves. Its methods raise ShmcacheError."""

    def __init__(self, access: Access, make_request: Callable[[Survey], Request]) -> None:
        self._access, self._make_request = access, make_request
        self.survey = take_survey(access)
        self.owners = self.survey.owners
        """The latest that were read."""
        self.moves: list[Move] = []
        self.slot_bytes: dict[str, float] = {}
        """An estimate, for the sources of the moves that this run has planned."""
        self.warnings: list[str] = []
        self.evicted_bytes: dict[str, int] = {}
        """An estimate, by target that lacks free memory."""
        self.evicted_keys: dict[str, int] = {}
        """By target: how many it has evicted while the moves ran, for any reason."""
        self._evicted_before: dict[str, int] = {}
        self._errors: dict[str, str] = {}
        self._obstacles: set[str] = set()

    def queue(self, *, is_plan: bool, checks_memory: bool) -> None:
        """With `is_plan` it only checks and plans."""
        until = time.monotonic() + MOVE_COMMAND_WAIT_S
        while not self._try_to_queue(is_plan, checks_memory):
            if time.monotonic() > until:
                raise ConfigError("the cluster's slots or moves keep changing; no move was queued")
            self.survey = take_survey(self._access)

    def _try_to_queue(self, is_plan: bool, checks_memory: bool) -> bool:
        """False if another survey is needed."""
        survey, request = self.survey, self._make_request(self.survey)
        registry, self.owners = survey.reached_registry(), request.owners
        queue, targets = registry.moves.queue, {one.target for one in request.transfers}
        digests = {name: libraries_of(survey, name) for name in request.sets}
        donors = move_requests.library_donors(request, digests)
        incoming = [*request.transfers, *(transfer_of(move) for move in queue if move.target in targets)]
        involved = sorted(targets.union(one.source for one in incoming))
        overviews = {name: self._overview(name) for name in involved}
        protection = {name: Protection.of(overviews[name], self._replica_count(name)) for name in involved}
        usage = {name: _usage(overviews[name], protection[name]) for name in involved}
        if checks_memory:
            move_requests.check_memory(request.owners, incoming, usage)
        self.slot_bytes |= move_requests.slot_bytes(request.owners, usage)
        self.evicted_bytes = move_requests.evictions(request.owners, incoming, usage)
        self._evicted_before = {name: _evicted_keys(overviews[name]) for name in sorted(targets)}
        self.warnings = [
            f"the keys of set {source} will be less durable in set {target}, which has {', '.join(found)}"
            for source, target in sorted({(one.source, one.target) for one in request.transfers})
            if (found := shortfalls(protection[source], protection[target]))
        ]
        bytes_max = move_requests.move_bytes_max(self.evicted_bytes, usage)
        moves = move_requests.new_moves(request, queue, self.slot_bytes, secrets.token_hex(4), bytes_max)
        # Before the write, so that Ctrl-C during it cancels them.
        self.moves = [*request.queued, *moves]
        if is_plan:
            return True
        if request.owners != registry.owners:
            self._swap(registry, slots=canonical(request.owners.to_json()))
            return False
        self._await_nodes()
        for name, donor in donors.items():
            self._copy_libraries(donor, name)
        # New moves replace the list of earlier failures, so that `cluster status` shows only recent ones.
        value = Moves(version=registry.moves.version).successor((*queue, *moves))
        if moves and not self._swap(registry, moves=value.text):
            return False
        self._refresh(primary_of(survey, name).node for name in request.sets)
        return True

    def _swap(self, registry: Registry, **new: str) -> bool:
        old = {key: registry.values.get(key, "") for key in ("cluster", "slots", "moves")}
        return self._access.try_apply(Change(old, new))

    def _overview(self, name: str) -> dict[str, Any]:
        node = primary_of(self.survey, name).node
        with naming_set(name, node.name):
            return self._access.call_router(node, "overview")

    def _replica_count(self, name: str) -> int:
        return sum(node.set == name and not node.is_read_replica for node in self.survey.nodes().values()) - 1

    def count_evictions(self) -> None:
        """After the moves. A target whose former primary does not answer is left out."""
        for name, before in self._evicted_before.items():
            with contextlib.suppress(ShmcacheError):
                self.evicted_keys[name] = max(0, _evicted_keys(self._overview(name)) - before)

    def _copy_libraries(self, donor: str, new_set: str) -> None:
        source, target = (primary_of(self.survey, name).node for name in (donor, new_set))
        with naming_set(donor, source.name), self._access.client(source) as client:
            payload = client.function_dump()
        with naming_set(new_set, target.name), self._access.client(target) as client:
            client.function_restore(payload)
        until = time.monotonic() + MOVE_COMMAND_WAIT_S
        while (relay := ask(self._access, target).relay) is None or relay.libraries == NO_LIBRARIES:
            if time.monotonic() > until:
                raise CacheTimeout(f"node {target.name} does not report the function libraries it was sent")
            time.sleep(CLUSTER_COMMAND_POLL_S)

    def _refresh(self, nodes: Iterable[NodeRecord]) -> list[NodeRecord]:
        """Has the agents read etcd. Returns the nodes that answer, and do not know `owners` yet."""

        def is_behind(node: NodeRecord) -> bool:
            with contextlib.suppress(ShmcacheError):
                return ask(self._access, node, "refresh").memory.owners.version < self.owners.version
            return False

        asked = list(nodes)
        with ThreadPoolExecutor(max(1, len(asked))) as pool:
            return [node for node, behind in zip(asked, pool.map(is_behind, asked), strict=True) if behind]

    def _await_nodes(self) -> None:
        """Until the running nodes know `owners`."""
        running = (answer for name in self.survey.sets() for answer in self.survey.running(name))
        nodes = [answer.node for answer in running if answer.memory.owners.version < self.owners.version]
        until = time.monotonic() + MOVE_COMMAND_WAIT_S
        while nodes := self._refresh(nodes):
            if time.monotonic() > until:
                names = ", ".join(node.name for node in nodes)
                raise CacheTimeout(
                    f"{names} cannot read the new slots in etcd: see `shmcache cluster status`"
                )
            time.sleep(CLUSTER_COMMAND_POLL_S)

    def wait(self) -> None:
        """If one move fails, the others are cancelled."""
        if not self.moves:
            return
        with progress_bar("moving slots", self.slot_count(), "slots") as update:
            while True:
                registry = self._read()
                queued = {move.id: move for move in registry.moves.queue}
                ended = (move for move in self.moves if move.id not in queued)
                if failed := next((move for move in ended if not self._is_done(move)), None):
                    reason = self._errors.get(failed.id, "it has left the queue")
                    self.cancel()
                    raise ConfigError(f"the move from {failed.source} to {failed.target} has ended: {reason}")
                own = [queued[move.id] for move in self.moves if move.id in queued]
                for move in own:
                    if move.error and move.error != self._errors.get(move.id):
                        self._errors[move.id] = move.error
                        text = f"the move from {move.source} to {move.target} starts again: {move.error}"
                        print(f"shmcache: {shown(text)}", file=sys.stderr)
                update(self.moved_count() + sum(self._follow_copy(registry, move) for move in own))
                if not own:
                    break
                time.sleep(MOVE_COMMAND_POLL_S)
        self._await_nodes()

    def _read(self) -> Registry:
        until = time.monotonic() + MOVE_COMMAND_WAIT_S
        while True:
            try:
                return self._note(self._access.read())
            except Unavailable as error:
                if time.monotonic() > until:
                    raise Unavailable(f"{error}. Queued moves continue when etcd is back") from None
            time.sleep(MOVE_COMMAND_POLL_S)

    def _note(self, registry: Registry) -> Registry:
        self.owners = max(registry.owners, self.owners, key=lambda owners: owners.version)
        self._errors |= {move.id: move.error for move in registry.moves.failed}
        return registry

    def _follow_copy(self, registry: Registry, move: Move) -> float:
        """Prints what hinders the copy, once. Returns how many slots are copied."""
        node = registry.nodes.get(name_of(registry.state_of(move.target).primary))
        if node is not None and move.attempt:
            with contextlib.suppress(ShmcacheError):
                if (report := ask(self._access, node).progress_of(move)) is not None:
                    if report.obstacle and report.obstacle not in self._obstacles:
                        self._obstacles.add(report.obstacle)
                        text = f"the move from {move.source} to {move.target} waits: {report.obstacle}"
                        print(f"shmcache: {shown(text)}", file=sys.stderr)
                    return mask_of(move.slots).bit_count() * report.permille / 1000
        return 0

    def cancel(self) -> None:
        if self.moves:
            self._note(cancel_moves(self._access, {move.id for move in self.moves})[0])

    def remove_set(self, name: str) -> None:
        until = time.monotonic() + MOVE_COMMAND_WAIT_S
        while name in (registry := self._read()).owners.ranges:
            if registry.owners.count(name) or any(move.target == name for move in registry.moves.queue):
                raise ConfigError(
                    f"another command has given slots to set {name}, so it stays in the cluster"
                )
            if time.monotonic() > until:
                raise ConfigError(f"the cluster's slots or moves keep changing; set {name} was not removed")
            self._swap(registry, slots=canonical(registry.owners.without(name).to_json()))
        self._await_nodes()

    def _is_done(self, move: Move) -> bool:
        return not mask_of(move.slots) & ~self.owners.mask(move.target)

    def slot_count(self) -> int:
        return _slot_count(self.moves)

    def moved_count(self) -> int:
        return _slot_count([move for move in self.moves if self._is_done(move)])

    def to_json(self, *, is_plan: bool) -> dict[str, Any]:
        owners = move_plans.after(self.owners, map(transfer_of, self.moves)) if is_plan else self.owners
        rows = []
        for move in self.moves:
            count, size = _slot_count([move]), self.slot_bytes.get(move.source)
            state = "planned" if is_plan else "done" if self._is_done(move) else "not_done"
            rows.append(
                {"source": move.source, "target": move.target, "ranges": move.slots, "slots": count}
                | {"estimated_bytes": None if size is None else round(count * size), "state": state}
                | {"error": self._errors.get(move.id) if state == "not_done" else None}
            )
        evictions = {
            name: {"estimated_bytes": self.evicted_bytes.get(name, 0), "keys": self.evicted_keys.get(name)}
            for name in self._evicted_before
            if name in self.evicted_bytes or self.evicted_keys.get(name)
        }
        found = {"moves": rows, "moved_slots": self.moved_count(), "slots": move_plans.counts_of(owners)}
        return found | {"evictions": evictions, "warnings": self.warnings}


def _usage(overview: dict[str, Any], protection: Protection) -> Usage:
    shards = [shard for _, shard in (*overview["shards"], *overview["silent"])]
    return Usage(sum(shard["used_bytes"] for shard in shards), total_memory_bytes(shards), protection.evicts)


def _evicted_keys(overview: dict[str, Any]) -> int:
    return sum(shard["evicted"] for _, shard in overview["shards"])


def _slot_count(moves: Sequence[Move]) -> int:
    return sum(mask_of(move.slots).bit_count() for move in moves)


def cancel_moves(access: Access, ids: Collection[str] | None) -> tuple[Registry, list[Move]]:
    """Those with these ids, or all. Returns etcd's keys of just before, and the moves. Raises ShmcacheError.

    A cutover compares `moves`, so a move is either committed or cancelled. The key is written even if no move
    is found, because a request to queue one may still be on its way.
    """
    until = time.monotonic() + MOVE_COMMAND_WAIT_S
    while time.monotonic() < until:
        registry = access.read()
        if not registry.cluster_id:
            raise Unavailable(f"etcd has no cluster {access.cluster!r}: check --cluster and --etcd")
        moves = registry.moves
        cancelled = [replace(move, error=CANCELLED) for move in moves.queue if ids is None or move.id in ids]
        kept = tuple(move for move in moves.queue if ids is not None and move.id not in ids)
        # Cancellations must not push the reason of a failure out of the list.
        value = replace(moves, failed=(*cancelled, *moves.failed)).successor(kept)
        if access.try_apply(Change({"moves": moves.text}, {"moves": value.text})):
            return registry, cancelled
    raise ConfigError("the queue of slot moves keeps changing; nothing was cancelled")
