"""One real link, whose upstream and workers the test plays."""

from types import SimpleNamespace
from unittest import mock

from shmcache.protocol.releases import RELEASE
from shmcache.protocol.shm.replication import Completeness, Followed, Identity
from shmcache.replication.context import Context
from shmcache.replication.effects import Answer, Run, Send
from shmcache.replication.events import Replied
from shmcache.replication.frames import Encoder, Frame
from shmcache.replication.messages import encode
from shmcache.replication.receiving.applying import Steps
from shmcache.replication.receiving.jobs import Batch, WorkerReply
from shmcache.replication.receiving.link import Link
from shmcache.replication.state import State
from shmcache.replication.succession.rules import Copy

HISTORY, EPOCH, SHARDS = 77, 1, 2
UPSTREAM = "tcp://127.0.0.1:1"


def new_context():
    context = Context(mock.Mock())
    context.now = 100.0
    return context


def run_jobs(context):
    """Returns whether there were any."""
    jobs = [effect for effect in context.effects if isinstance(effect, Run)]
    context.effects[:] = [effect for effect in context.effects if not isinstance(effect, Run)]
    for work, future in jobs:
        future.resolve(work())
    return bool(jobs)


def answers(pool):
    """The replies to the requests that a `CopyPool` has been given."""
    while run_jobs(pool.context):
        pool.advance(HISTORY)
    found = [effect.result for effect in pool.context.effects if isinstance(effect, Answer)]
    pool.context.effects.clear()
    return found


def finish(batch, shard=0, **reply):
    batch.parts_left, batch.replies[shard] = 0, WorkerReply(**reply)
    return batch


class Workers:
    """Apply everything at once."""

    is_full, is_held, idle = False, False, True
    shards, slice_bytes, bytes_in_flight, paced = 1, 0, 0, ()

    def records(self, records, log=None, seen=()):
        return Batch()

    def note_drop(self, slots): ...

    def cut(self, records, moving):
        return Steps([(0, bytes(records))], None)

    def steps(self, steps):
        return self.records(steps.calls[0][1])

    def call(self, shards, call, **arguments):
        return finish(Batch(), *shards)


class Following:
    """A link after its handshake."""

    def __init__(self, followed, role="primary", workers=None, shards=SHARDS, entries=()):
        table = {UPSTREAM: Followed(HISTORY, followed)} if followed else {}
        identity = Identity("r", 5, role="replica", upstream=UPSTREAM, followed=table)
        self.context, self.sliced = new_context(), 0
        node = mock.Mock(context=self.context, applier=workers or Workers(), backlog=None, heads=dict)
        node.settings = SimpleNamespace(in_cluster=False, peers=(), node=0, announce="", host="")
        stored = SimpleNamespace(
            identity=lambda: identity,
            completeness=lambda: Completeness.COMPLETE,
            word=lambda _: 0,
            upstream_history=lambda: 0,
            ancestry=bytes,
        )
        node.state = State(stored, has_peers=False)
        node.memory.state.empty_epoch, node.logs.snapshot.release = 0, RELEASE
        node.name, node.arrivals.is_chained = "no-such-instance", False
        node.copy.return_value = Copy((), 0, is_empty=True, is_forced=False, has_files=False)
        node.persistence.return_value, node.logs.figures.return_value = None, [0]
        self.link = Link(node, UPSTREAM, Batch())
        self.tick()
        self.answer("replication", {"relay": UPSTREAM, "log": UPSTREAM})
        slots = [[16384 * n // shards, 16384 * (n + 1) // shards - 1, n] for n in range(shards)]
        heads, oldest = dict.fromkeys(range(shards), 640), dict.fromkeys(range(shards), 0) | {0: 320}
        welcome = {"instance": "up", "replica_id": "u", "history": HISTORY, "epoch": EPOCH, "role": role}
        welcome |= {"shards": shards, "slots": slots, "heads": heads, "oldest": oldest, "entries": entries}
        welcome |= {"syncing": False, "fork": None, "router": UPSTREAM, "node": 0, "release": RELEASE}
        self.link.on_event(Replied(self.link.remote.peer, self.asked("hello")[-1][0], welcome))
        if role == "replica":
            self.answer("lineage", {"ids": ["u"]})
        self.stream = self.link.stream
        self.sync, self.positions = self.stream.sync, self.stream.positions

    def tick(self, seconds=0.0):
        """Twice, because a walk begins in one tick and ends in the next."""
        self.context.now += seconds
        for _ in range(2):
            run_jobs(self.context)
            self.link.tick(self.context.now, True)

    def asked(self, name):
        """The ids and arguments of these calls so far."""
        sent = (effect for effect in self.context.effects if isinstance(effect, Send))
        return [(one.request_id, encode(one.call)) for one in sent if name == one.call.CALL]

    def reply(self, request_id, result):
        self.link.on_event(Replied(self.link.remote.peer, request_id, result))
        self.tick()

    def answer(self, name, result):
        self.reply(self.asked(name)[-1][0], result)

    def slice(self, stamp, *, done=False, position=640, ends_round=True, **more):
        """Answer the next slice of the copy."""
        self.tick()
        request = next(number for number, fields in self.asked("slice") if fields["number"] == self.sliced)
        self.reply(request, {"records": b"", "done": done, "position": position, "last_stamp": stamp} | more)
        self.sliced += 1
        if done and ends_round:
            self.sync.note_round([shard.follower.position for shard in self.stream.shards])
            self.tick()

    def stamps(self):
        return [shard.applied_stamp for shard in self.stream.shards]

    def heartbeat(self, shard, position, stamp):
        frame = Frame(shard, EPOCH, HISTORY, position, position, 0, 0, stamp, 1, b"")
        self.link.on_frame(Encoder(False).encode(frame))
