"""An instance without processes: the real relay core, real engines, and the workers' real relay calls.

It stands in for `server/relay/`: it executes the core's effects on the simulated network.
"""

import os
import zlib
from collections import deque
from dataclasses import replace
from functools import cached_property, partial
from types import SimpleNamespace

from shmcache import _engine
from shmcache.errors import CacheTimeout, ShmcacheError
from shmcache.protocol.shm.directory import new_snapshot
from shmcache.protocol.shm.replication import Completeness, ReplicationRegion
from shmcache.protocol.wire import codec, control, frames
from shmcache.replication import effects, events
from shmcache.replication.context import Context
from shmcache.replication.messages import CALLS, Message, decode, encode
from shmcache.replication.node import Node
from shmcache.replication.relay import Relay
from shmcache.replication.settings import RelayOptions
from shmcache.replication.shipping import OwnLogs
from shmcache.server.relay.control_calls import RelayCalls
from shmcache.server.worker.replication import Replicating
from tests.engine.regions import walk
from tests.simulation.network import STEP, Connection, Violation

UNIX_MS = 1_600_000_000_000
LOG_BYTES = 64 << 10
IDLE_TICK_MS = 100
NO_LIBRARIES = SimpleNamespace(digest="0", look=bool, paths=None)
NO_DOORS = SimpleNamespace(lines=SimpleNamespace(set_acks=lambda *_: None, wake_tailers=id))
IS_VERBOSE = "HISTORY_LOG" in os.environ


class Instance:
    """One incarnation. Its regions outlive its relays and workers."""

    cluster = None

    def __init__(self, world, name, life=1, up_at=0, replica_of=""):
        self.world, self.name, self.life, self.up_at = world, name, life, up_at
        self.address, self.replica_id = f"tcp://{name}:1", f"{ord(name):08x}{life:08x}"
        self.rate, self.skew_ms = world.random.choice((0.9, 1.0, 1.1)), 0
        self.paused_until = self.busy_until = self.slow_until = self.deaf_until = self.starts_at = (
            self.tick_at
        ) = 0
        self.relay, self.effects_left, self.awaits_change, self.stored = None, 0, False, None
        self.is_rung = self.is_tick_due = False
        self.inbox, self.connections, self.callers, self.subscribers = deque(), {}, {}, {}
        self.debug = self.info = self.warning = self.error = self.log
        self.boot(replica_of)

    def boot(self, replica_of):
        """Empty, and without files. `Server` runs the real start instead."""
        world = self.world
        self.options = RelayOptions(
            **{"replica_of": replica_of, "announce": self.address, "in_cluster": self.cluster is not None},
            **{"peers": (), "node": 0, "forward_writes": False, "compress": world.random.random() < 0.2},
            **{"replicas": 0, "lag_bytes_max": 1 << 20, "lost_writes_folder": ""},
        )
        shards = world.random.choice((1, 2, 2, 3))
        self.snapshot = new_snapshot(f"{self.name}{self.life}", shards, 1)
        self.region = ReplicationRegion.take(self.snapshot.instance, shards)
        self.region.store_identity(replace(self.region.identity(), replica_id=self.replica_id))
        self.owners, self.workers, self.queues = [None] * shards, [None] * shards, [None] * shards
        for shard in range(shards):
            self.restart_worker(shard, is_empty=True)

    def destroy(self):
        self.kill_relay()
        self.up_at = float("inf")
        for owner in self.owners:
            owner.close()
        for name in [name for name in self.world.objects if f".{self.snapshot.instance}." in name]:
            os.close(self.world.objects.pop(name))

    @cached_property
    def logged_at(self):
        """When each message, up to its first comma, was last logged."""
        return {}

    def log(self, event, **fields):
        self.world.logged[event] += 1
        self.logged_at[event.partition(",")[0]] = self.world.t
        if IS_VERBOSE:
            print(self.world.t, f"{self.name}{self.life}", event, fields)

    def bind(self, **_):
        return self

    def clock(self, at=None):
        """Monotonic microseconds."""
        return int((10_000 + (self.world.t if at is None else at)) * 1000 * self.rate)

    @property
    def unix_ms(self):
        return UNIX_MS + self.world.t + self.skew_ms

    @property
    def runs(self):
        return self.world.t >= self.up_at and self.world.t >= self.paused_until

    @property
    def is_writable(self):
        return self.runs and not any(owner.is_replica for owner in self.owners)

    @property
    def is_syncing(self):
        return self.region.completeness() is Completeness.SYNCING

    # --- the workers -----------------------------------------------------------------------------------
    def restart_worker(self, shard, *, is_empty=False):
        """As after `kill -9`."""
        world, record, shards = self.world, self.snapshot.shards[shard], len(self.owners)
        names = record.data_name, record.hints_name, record.log_name
        for name in names if is_empty else ():
            if name in world.objects:
                os.close(world.objects.pop(name))
            os.close(world.create_region(name))
        fds = [world.objects[name] for name in names]
        _engine.seed_entropy(world.random.getrandbits(63))
        if is_empty:
            sizes = {"memory_bytes": 8 << 20, "log_bytes": LOG_BYTES}
            self.owners[shard] = _engine.Owner.create(*fds, shard=shard, shards=shards, **sizes)
            self.owners[shard].reserve(world.random.choice((0, 1_000, 2_000)))
        else:
            self.owners[shard] = _engine.Owner.attach(*fds)
        self.owner(shard).configure(hash_compact_entries=2)
        settings = {"instance": self.snapshot.instance, "ack": "0", "in_cluster": False, "min_replicas": 0}
        settings |= {"shard": shard, "gid": -1, "create": False}
        worker = Replicating(self.owners[shard], SimpleNamespace(**settings), NO_DOORS, self)
        self.workers[shard], self.queues[shard] = worker, None
        record = replace(record, state="serving", endpoints=("",), generation=record.generation + 1)
        records = tuple(record if one.shard == shard else one for one in self.snapshot.shards)
        self.snapshot = replace(self.snapshot, shards=records)
        self.post(self.connect_worker, shard)

    def connect_worker(self, shard):
        self.queues[shard] = None
        self.step(events.WorkersChanged(self.snapshot))
        self.queues[shard] = deque()
        self.step(events.WorkerConnected(shard))

    def owner(self, shard):
        self.owners[shard].fix_time(self.unix_ms * 1000)
        return self.owners[shard]

    def work(self, shard, queue):
        """Execute the worker's next call, with a random share of its background work."""
        chance = self.world.random
        if queue is not self.queues[shard] or self.world.t < self.up_at:
            return
        is_slow = chance.random() < (0.8 if self.world.t < self.slow_until else 0.05)
        if is_slow or not self.runs:
            return self.world.later(STEP, self.work, shard, queue)
        (header, payload), owner = queue.popleft(), self.owner(shard)
        name, arguments = codec.decode_control(payload)
        result = self.call_worker(shard, name, arguments)
        while result.get("cursor") and chance.random() < 0.5:
            result = self.call_worker(shard, name, arguments | {"cursor": result["cursor"]})
        if name != "nothing" and chance.random() < 0.2:
            owner.tick(0)
        self.is_rung = True
        self.post(self.step, events.WorkerReplied(shard, control.reply(result, frames.request_id_of(header))))

    def call_worker(self, shard, name, arguments):
        return self.workers[shard].call(name, arguments)

    def dump(self):
        """The records of a snapshot, and their newest stamp."""
        reader = OwnLogs(self.snapshot).reader
        records = b"".join(part for shard in range(len(self.owners)) for part in walk(reader, shard=shard))
        return records, max(owner.last_stamp for owner in self.owners)

    def files(self):
        """As `Disk.files`."""

    def load(self, records, stamp):
        parts = _engine.RecordSplitter(self.snapshot.slots, len(self.owners)).split(records)
        for owner, part in zip(self.owners, parts, strict=True):
            owner.apply(part, is_logged=False)
            owner.raise_stamp(stamp)

    # --- the relay's process ---------------------------------------------------------------------------
    def run_relay(self):
        """At each step of the world."""
        t = self.world.t
        if not self.runs or t < self.busy_until:
            return
        if self.relay is None and t >= self.starts_at:
            logs = OwnLogs(self.snapshot, self.cluster)
            self.relay = Relay(Node(Context(self), self.options, self.region, logs, NO_LIBRARIES), self)
            self.calls = RelayCalls(self.relay, self)
            self.step(events.Started(self.address, self.address))
            for shard in range(len(self.owners)):
                self.connect_worker(shard)
        while self.inbox:
            self.inbox.popleft()()
        self.ring()
        if t >= self.tick_at:
            self.tick()

    def kill_relay(self):
        if self.relay is not None:
            self.log("relay killed")
            self.relay.node.publisher.close()
            for _, copy in self.relay.followers._copies._copies.values():
                copy._close_stream()
        for connection in self.connections.values():
            connection.is_open = False
        self.relay, self.starts_at, self.connections, self.callers = None, self.world.t + 100, {}, {}
        self.inbox.clear()

    def post(self, action, *arguments):
        """The relay's process reads it as soon as it runs."""
        if self.relay is None:
            return
        if self.inbox or not self.runs or self.world.t < self.busy_until:
            return self.inbox.append(partial(action, *arguments))
        action(*arguments)

    def ring(self):
        if self.is_rung:
            self.is_rung = False
            self.step(events.Written())

    def tick(self):
        self.is_tick_due = False
        self.tick_at = self.world.t + IDLE_TICK_MS
        self.step(events.Tick(self.unix_ms / 1000))

    def step(self, event):
        if (relay := self.relay) is None:
            return
        for effect in relay.step(event, self.clock() / 1e6):
            if self.effects_left and not self.awaits_change:
                self.effects_left -= 1
                if not self.effects_left:
                    return self.kill_relay()
            getattr(self, f"do_{type(effect).__name__.lower()}")(
                *map(effect.__getattribute__, effect.__match_args__)
            )
        if not self.is_tick_due and type(event) is not events.Tick and relay.due_at <= self.clock() / 1e6:
            self.is_tick_due = True
            self.world.later(0, self.post, self.tick)

    def complete(self, relay, future, result):
        if relay is self.relay and not future.is_done:
            self.step(events.Completed(future, result))

    def call(self, name, /, **arguments):
        """As an operator. The list gets the result."""
        results = []
        local = SimpleNamespace(route=[b"%d" % next(self.world.numbers)])
        local.to_client = lambda message: results.append(control.read_reply(message))
        self.post(self.on_call, local, control.request(name, arguments), True)
        return results

    def on_call(self, connection, message, is_local=False):
        self.callers[connection.route[0]] = connection
        caller = effects.Caller(connection.route, frames.request_id_of(message[0]), is_local)
        try:
            call = self.calls.read(*codec.decode_control(message[1]), is_local=is_local)
        except (ShmcacheError, _engine.EngineError) as error:
            call = error
        self.step(events.Called(caller, call)) if isinstance(call, Message) else self.do_answer(caller, call)

    def on_locate(self, connection, message):
        endpoints = {"relay": self.address, "log": self.address}
        connection.to_client(control.reply(endpoints, frames.request_id_of(message[0])))

    def on_acknowledgement(self, connection, data):
        self.callers[connection.route[0]] = connection
        self.step(events.Acknowledged(connection.route, data))

    def on_subscription(self, connection, prefixes):
        self.subscribers = {one: own for one, own in self.subscribers.items() if one.is_open}
        self.subscribers[connection] = tuple(prefixes)

    def on_message(self, peer, message):
        if isinstance(message, bytes):
            self.step(events.Published(peer, message))
        elif frames.unpack_header(message[0]).flags & frames.CONTROL:
            name, arguments = codec.decode_control(message[1])
            self.step(events.Notified(peer, decode(CALLS[name], arguments)))
        else:
            self.step(events.Replied(peer, frames.request_id_of(message[0]), control.read_reply(message)))

    def connection(self, peer, lane):
        if (peer, lane) not in self.connections:
            self.connections[peer, lane] = Connection(
                self.world, self, peer.address, partial(self.on_message, peer)
            )
        return self.connections[peer, lane]

    def close(self, peer, is_meant):
        for key in [key for key in self.connections if key[0] == peer and is_meant(key[1])]:
            self.connections.pop(key).is_open = False

    # --- effects ---------------------------------------------------------------------------------------
    def do_toworker(self, shard, message):
        self.world.trace = zlib.crc32(message[1], self.world.trace + self.world.t & 0xFFFFFFFF)
        if self.relay.node.state.is_syncing != self.stored.syncing:
            raise Violation(f"{self.world.t} ms: {self.name} changes its data before its identity")
        if (queue := self.queues[shard]) is not None:
            queue.append(message)
            self.world.later(0, self.work, shard, queue)

    def do_store(self, identity, *others):
        before, self.stored = self.stored or identity, identity
        self.awaits_change &= (before.role, before.syncing) == (identity.role, identity.syncing)
        effects.Store(identity, *others).write(self.region)

    def do_publish(self, message):
        for connection, prefixes in self.subscribers.items():
            keeps_order = self.world.random.random() < 0.9
            if message.startswith(prefixes):
                connection.to_client(message, keeps_order=keeps_order)

    def do_acknowledge(self, peer, data):
        self.connection(peer, "relay").to_server(Instance.on_acknowledgement, data)

    def do_connect(self, peer, _endpoint):
        self.close(peer, lambda lane: lane in ("router", "relay"))

    def do_subscribe(self, peer, prefixes, endpoint):
        if endpoint:
            self.close(peer, lambda lane: lane == "log")
        self.connection(peer, "log").to_server(Instance.on_subscription, prefixes)

    def do_disconnect(self, peer, only_slices):
        self.close(peer, lambda lane: isinstance(lane, int) or not only_slices)

    def do_send(self, peer, lane, request_id, call):
        handler = Instance.on_locate if lane == "router" else Instance.on_call
        self.connection(peer, lane).to_server(handler, control.request(call.CALL, encode(call), request_id))

    def do_ask(self, address, call, future):
        complete = partial(self.complete, self.relay, future)
        connection = Connection(self.world, self, address, lambda reply: complete(control.read_reply(reply)))
        connection.to_server(Instance.on_call, control.request(call.CALL, encode(call)))
        self.world.later(
            getattr(call, "patience_ms", 800) + 200, self.post, complete, CacheTimeout("no answer")
        )

    def do_run(self, work, future):
        self.world.later(
            self.world.random.choice((0, 0, STEP)), self.post, self.complete, self.relay, future, work()
        )

    def do_answer(self, caller, result):
        self.callers[caller.route[0]].to_client(control.reply(self.calls.on_wire(result), caller.request_id))

    def do_notify(self, route, call):
        self.callers[route[0]].to_client(control.request(call.CALL, encode(call)))

    def do_savelost(self, *lost):
        self.calls.save_lost(effects.SaveLost(*lost))

    def do_ready(self, lacks_data, error):
        self.log("ready", lacks_data=lacks_data, error=error)
        if error:
            # The start has failed, and the operator repeats it without --replica-of.
            self.options = replace(self.options, replica_of="")
            self.world.later(0, self.kill_relay)
