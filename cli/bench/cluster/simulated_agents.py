"""Many agents in one process, with the real `Node`, decisions and requests to etcd.

The region is a dict, the relay obeys at once, and a renewal is a function call. The agents share their first
full read, and leave out idle ticks.
"""

import heapq
import json
import selectors
import time
from collections.abc import Callable
from dataclasses import replace
from typing import Any, Final, cast

from shmcache.cluster.etcd import Etcd
from shmcache.cluster.registry import FORMAT, prefix_of
from shmcache.cluster.settings import EtcdSettings
from shmcache.errors import Unavailable
from shmcache.limits import AGENT_TICK_MS, ETCD_POLL_MS, FAILOVER_AFTER_MS
from shmcache.protocol.shm.cluster import ClusterRegion, Memory, Word, boot_us
from shmcache.protocol.wire.membership import NodeRecord, RelayReport, SetState, canonical
from shmcache.protocol.wire.slot_owners import Served, SlotOwners
from shmcache.server.agent.etcd_thread import EtcdThread
from shmcache.server.agent.node import Node

_CLUSTER: Final = "bench"
_CLUSTER_ID: Final = "0" * 16
WAIT_S_MAX: Final = 30.0


class CountingEtcd(Etcd):
    def __init__(self, url: str) -> None:
        super().__init__(EtcdSettings(urls=(url,)), prefix_of(_CLUSTER))
        self.requests = self.reply_bytes = 0
        """The bytes are those of the JSON, without HTTP headers."""

    def _request(self, url: str, request: Any, timeout_s: float) -> dict[str, Any]:
        self.requests += 1
        reply = super()._request(url, request, timeout_s)
        self.reply_bytes += len(json.dumps(reply, separators=(",", ":")))
        return reply


class _Host:
    """The region and the log of a `Node`."""

    def __init__(self, memory: Memory) -> None:
        self._memory, self._words = memory, {Word.PROMISE_UNTIL_US: boot_us() + FAILOVER_AFTER_MS * 1000}
        self._served = Served(0, 0)

    def memory(self) -> Memory:
        return replace(self._memory)

    def word(self, word: Word) -> int:
        return self._words.get(word, 0)

    def store(self, word: Word, value: int) -> None:
        self._words[word] = value

    def served(self) -> Served:
        return self._served

    def store_served_slots(self, bitmap: bytes, is_cutover: bool) -> None:
        self._served = Served(2, int.from_bytes(bitmap, "little"))
        self._words |= {Word.SERVED_SERIAL: 2, Word.CUTOVER: is_cutover}

    def _discard(self, *arguments: Any, **details: Any) -> None:
        """Nothing reads leases, stored memory or messages here."""

    store_lease = store_memory = info = warning = _discard


class Agent:
    def __init__(self, url: str, memory: Memory) -> None:
        host, self.client = _Host(memory), CountingEtcd(url)
        self.thread = EtcdThread(self.client)
        self.node = Node(cast(ClusterRegion, host), self.thread, FAILOVER_AFTER_MS, host)
        self.view, self.memory = self.node.view, self.node.view.memory
        self.peers: list[Agent] = []
        self.is_alive = True

    def step(self) -> int:
        """Returns when the next step is due."""
        view, orders = self.view, self.memory.orders
        # The idle ticks that were left out are no pause of the agent.
        view.ran_us = boot_us()
        if view.relay is None or view.relay.serial != orders.serial:
            relay = RelayReport(serial=orders.serial, is_replica=orders.role == "replica", epoch=orders.epoch)
            slots = self.memory.owners.ranges[self.memory.set]
            view.relay = replace(
                relay, stamp=0, close=orders.members, reached=orders.standbys, whole_slots=slots
            )
        if (renewal := self.node.step(is_report_latest=True).renewal) is not None:
            for peer in self.peers:
                if peer.is_alive:
                    view.note_answer(peer.view.answer(renewal, boot_us()), boot_us())
        due = (view.promise_us, view.renew_at_us if view.is_primary else 0, self.node.read_at_us)
        pause_ms = AGENT_TICK_MS if self.node.needs_etcd() else ETCD_POLL_MS
        return min([view.ran_us + pause_ms * 1000, *(at_us for at_us in due if at_us > view.ran_us)])


def _record(name: str, letter: str) -> NodeRecord:
    """As large as that of a Kubernetes pod with CURVE and a Redis port."""
    host = f"{_CLUSTER}-{name}-{letter}.{_CLUSTER}-{name}.default.svc"
    node = NodeRecord(
        id=f"{_CLUSTER}-{name}-{letter}.{'0' * 16}", incarnation=1, set=name, zone=f"zone-{letter}"
    )
    node = replace(node, release="0.1.0", formats=FORMAT, key="k" * 40, place="0" * 16)
    return replace(node, agent=f"tcp://{host}:7401", router=f"tcp://{host}:7400", resp=f"{host}:6379")


class Simulation:
    """A cluster whose nodes have registered. Its methods raise Unavailable."""

    def __init__(self, url: str, sets: int) -> None:
        self._url, self.client = url, CountingEtcd(url)
        self.agents: list[Agent] = []
        """The living ones."""
        self._selector = selectors.DefaultSelector()
        self._due: list[tuple[int, int, Agent]] = []
        owners = SlotOwners.initial([f"s{number}" for number in range(sets)])
        members = {name: [_record(name, letter) for letter in "abc"] for name in owners.sets}
        nodes = {node.name: node for three in members.values() for node in three}
        first = SetState(epoch=1, failover_ms=FAILOVER_AFTER_MS)
        states = {
            name: first.successor(f"{a.id}/{boot_us()}", primary=a.id, standby=b.id)
            for name, (a, b, _) in members.items()
        }
        self.memories = []
        for node in nodes.values():
            others = dict(states)
            state = others.pop(node.set)
            self.memories.append(
                Memory(_CLUSTER, _CLUSTER_ID, node.set, node, nodes, state, owners, other_sets=others)
            )
        values = {"cluster": canonical({"id": _CLUSTER_ID, "format": FORMAT})}
        values |= {"slots": canonical(owners.to_json())}
        values |= {f"node/{name}": canonical(node.to_json()) for name, node in nodes.items()}
        values |= {f"set/{name}": state.text for name, state in states.items()}
        for key, value in values.items():
            # No key has such a revision, so the reply is short.
            self.client.swap({}, {key: value}, WAIT_S_MAX, since=1 << 62)

    def start(self) -> None:
        """Set by set, so that the polls are spread over their interval."""
        poll_s = ETCD_POLL_MS / 1000
        for at in range(0, len(self.memories), 3):
            three = [Agent(self._url, memory) for memory in self.memories[at : at + 3]]
            for agent in three:
                agent.peers = [other for other in three if other is not agent]
                self._selector.register(agent.thread, selectors.EVENT_READ, agent)
                heapq.heappush(self._due, (boot_us(), id(agent), agent))
            self.agents += three
            self.run_until("a first read", lambda: all(one.view.reaches_etcd for one in self.agents[-3:]))
            self.run_for(poll_s * 3 / len(self.memories))
        self.run_for(max(2 * poll_s, FAILOVER_AFTER_MS / 1000))

    def kill(self, agents: list[Agent]) -> None:
        for agent in agents:
            agent.is_alive = False
            self.agents.remove(agent)
            self._selector.unregister(agent.thread)

    def run_for(self, seconds: float) -> None:
        until = time.monotonic() + seconds
        while time.monotonic() < until:
            self._turn()

    def run_until(self, what: str, is_done: Callable[[], bool]) -> None:
        until = time.monotonic() + WAIT_S_MAX
        while not is_done():
            if time.monotonic() > until:
                raise Unavailable(f"the benchmark has waited {WAIT_S_MAX:g} s for {what}: try fewer sets")
            self._turn()

    def _turn(self) -> None:
        for key, _ in self._selector.select(max(0, self._due[0][0] - boot_us()) / 1e6):
            key.data.node.hear_etcd()
            key.data.step()
        now_us = boot_us()
        while self._due[0][0] <= now_us:
            _, number, agent = heapq.heappop(self._due)
            if agent.is_alive:
                heapq.heappush(self._due, (agent.step(), number, agent))
