"""What a replica's router does with writes when its primary changes or falls silent. No processes."""

import math
import socket
import struct
import time
from types import SimpleNamespace

import pytest
import zmq

from shmcache._engine import SESSION_PREFIX
from shmcache.errors import OutcomeUnknown, ReleaseMismatch, ResponseError, StalePlan, Unavailable
from shmcache.limits import FORWARD_DOUBT_S_MAX, FORWARD_DRAIN_MS_MAX
from shmcache.protocol.connections.security import Security
from shmcache.protocol.releases import RELEASE
from shmcache.protocol.shm.cluster import Memory
from shmcache.protocol.shm.slot_table import SlotTable
from shmcache.protocol.wire import codec, control, envelopes, frames
from shmcache.protocol.wire.plans import plan_tag
from shmcache.server.common.network.connection import Network
from shmcache.server.common.network.poller import Selector
from shmcache.server.router.forwarder import Primary
from shmcache.server.router.upstream import Upstream
from shmcache.server.router.upstream_sockets import links_to
from shmcache.server.router.upstream_writes import UpstreamWrites
from tests.support.instance import wait_until

MS = 1000
AHEAD_US = 1_000_000 * MS
"""How far the primary's clock is ahead."""
A, B = (Primary(f"tcp://{name}:1", name.encode(), 1500 * MS) for name in "ab")
CLUSTER = SimpleNamespace(memory=Memory)
PLAIN = Primary("tcp://plain:1")
SESSION = (SESSION_PREFIX + bytes(17),)


class FakeWire:
    poll_s, largest_owed = math.inf, 0

    def __init__(self, wake, is_frozen):
        self._wake, self._replies, self.writes, self.questions = wake, [], [], []
        self.has_ended, self.is_closed, self.is_frozen = False, False, is_frozen

    def connect(self):
        return True

    def traffic(self):
        return 0, 0, False

    def send(self, message):
        (self.questions if len(message) == 2 else self.writes).append(message)
        return True

    def receive(self):
        replies, self._replies = self._replies, []
        return replies

    def take(self, reply):
        self._replies.append(reply)
        self._wake()

    def end(self):
        self.has_ended = True
        self._wake()

    def refuse(self, code):
        *hops, header, _ = self.writes[-1]
        self.take([*hops, *control.reply(ResponseError(code, ""), frames.request_id_of(header))])

    def close(self):
        self.is_closed = True

    def answer(self, place=-1, stamps=(0, 0), results=("OK",)):
        *route, _, header, _ = self.writes[place]
        reply = frames.pack_header(request_id=frames.request_id_of(header), deadline_us=99)
        self.take([*route, envelopes.for_reply(stamps), reply, codec.encode_results([*results])])


class Replica:
    """A router with a clock, a replication region and connections of its own."""

    is_replica, is_syncing, primary_table = True, False, SlotTable(2)

    def __init__(self, primary=A, *, has_sessions=True):
        self.hello = {"router": b"first", "release": RELEASE} if has_sessions else {}
        self.outcome, self.is_cut_off = "pending", False
        self.now_us, self.applied, self.wires, self.replies = 1000 * MS, [0, 0], [], []
        self.outstanding, cluster = 0, CLUSTER if primary.term else None
        self.upstream = Upstream(
            self._finish, self._refuse, lambda _: self._connect, self, cluster, 5, lambda: self.now_us / 1e6
        )
        self.follow(primary)

    def _finish(self, route, _request_id, reply):
        self.outstanding -= 1
        self.replies += [[*route, *reply]] if reply else []

    def _refuse(self, message, code, text):
        header = frames.pack_header(frames.ERROR, request_id=frames.request_id_of(message[-2]))
        self.replies.append([*message[:-2], header, codec.encode_error(code, text)])

    def _connect(self, _token, _attempt, wake):
        self.wires.append(FakeWire(wake, self.is_cut_off))
        return self.wires[-1]

    def primary(self):
        return self._primary

    def has_applied(self, stamps):
        return all(have >= wanted for have, wanted in zip(self.applied, stamps, strict=True))

    def follow(self, primary):
        self._primary = primary
        self.upstream.follow_primary()
        self.run(20)

    def run(self, ms):
        for _ in range(ms // 10):
            self.now_us += 10 * MS
            self.upstream.tick()
            for wire in self.wires:
                while wire.questions and not wire.is_frozen and not wire.is_closed:
                    header, payload = wire.questions.pop(0)
                    ids = codec.decode_control(payload)[1].get("ids", ())
                    result = [self.outcome for _ in ids] or {"us": self.now_us + AHEAD_US, **self.hello}
                    wire.take(control.reply(result, frames.request_id_of(header)))

    def write(self, number, *, route=(b"client",), tag=0, has_deadline=True, key=b"", flags=0):
        deadline_us = self.now_us + 30_000 * MS if has_deadline else 0
        header = frames.pack_header(frames.HOST_CLOCK | flags, 0, tag, number, deadline_us)
        self.outstanding += 1
        self.upstream.write([*route, header, codec.encode_commands([("INCR", "n")])], key)

    def outcomes(self):
        """By request id: "OK", or the type of the error."""
        found = {}
        for *_, header, payload in self.replies:
            assert frames.request_id_of(header) not in found
            is_error = header[1] & frames.ERROR
            found[frames.request_id_of(header)] = type(codec.decode_error(payload)) if is_error else "OK"
        return found


def test_a_reply_waits_until_every_log_of_the_primary_is_applied():
    replica = Replica()
    replica.write(1)
    (wire,) = replica.wires
    early_us = replica.now_us + 30_000 * MS + AHEAD_US - frames.unpack_header(wire.writes[0][-2]).deadline_us
    assert 0 <= early_us < MS
    wire.answer(stamps=(5, 7))
    replica.applied = [5, 6]
    replica.run(1000)
    assert not replica.replies
    replica.applied = [5, 7]
    replica.run(10)
    ((_, header, _),) = replica.replies
    assert (header[1], frames.stamp_of(header)) == (frames.FORWARDED, 0)
    assert (len(wire.writes), replica.outstanding) == (1, 0)


def test_an_executed_write_is_answered_before_its_deadline_even_if_it_never_arrives():
    replica = Replica()
    replica.write(1)
    replica.wires[0].answer(stamps=(5, 7))
    replica.run(29_900)
    assert replica.outcomes() == {1: "OK"}
    assert frames.stamp_of(replica.replies[0][1]) == 5


def test_during_a_sync_only_the_replies_for_earlier_releases_wait():
    replica = Replica()
    for number, flags in enumerate((frames.MAY_BE_LATE, 0, frames.MAY_BE_LATE), 1):
        replica.is_syncing = number > 1
        replica.write(number, flags=flags)
        replica.wires[0].answer(stamps=(0, 7))
        assert [*replica.outcomes()] == [3] * (number == 3)
    replica.run(10)
    assert [*replica.outcomes()] == [3, 1]
    assert all(frames.stamp_of(header) for _, header, _ in replica.replies)


def test_a_failover_from_a_frozen_primary_sends_nothing_twice():
    replica = Replica()
    (old,) = replica.wires
    old.is_frozen = True
    replica.write(1)
    replica.run(1000)
    replica.write(2)
    replica.write(3, tag=plan_tag(2, forwarded=True))
    assert (len(old.writes), replica.replies) == (1, [])
    replica.primary_table = SlotTable(3)
    replica.follow(B)
    new = replica.wires[1]
    assert old.is_closed
    assert len(new.writes) == 1
    assert new.writes[0][-3].endswith(B.term)
    new.answer()
    assert replica.outcomes() == {1: OutcomeUnknown, 2: "OK", 3: StalePlan}
    assert replica.outstanding == 0


def test_a_waiting_write_of_a_revoked_key_is_not_sent():
    replica = Replica()
    replica.follow(Primary("", term=b"none"))
    replica.write(1, key=b"gone")
    replica.write(2, key=b"kept")
    replica.upstream.revoke(frozenset({b"gone"}))
    replica.follow(B)
    assert (len(replica.wires[-1].writes), [*replica.outcomes()], replica.outstanding) == (1, [1], 1)


def test_a_former_primary_that_lives_still_answers():
    replica = Replica()
    replica.write(1)
    replica.write(2)
    replica.follow(Primary("", term=b"none"))
    replica.follow(B)
    replica.run(1000)
    replica.wires[0].answer(0, stamps=(5, 7))
    assert replica.outcomes() == {1: "OK"}
    replica.run(FORWARD_DRAIN_MS_MAX)
    assert replica.outcomes() == {1: "OK", 2: OutcomeUnknown}
    assert not replica.wires[1].writes


def test_without_a_failover_a_write_is_given_up_only_when_the_primary_would_refuse_it():
    replica = Replica()
    (wire,) = replica.wires
    wire.is_frozen = replica.is_cut_off = True
    replica.run(300)
    replica.write(1)
    arrive_by_us = struct.unpack_from("<Q", wire.writes[0][-3], len(envelopes.MARK))[0] - AHEAD_US
    replica.run((arrive_by_us - replica.now_us) // MS)
    assert not replica.replies
    replica.run(20)
    assert replica.outcomes() == {1: OutcomeUnknown}
    assert wire.is_closed


@pytest.mark.parametrize(
    ("primary", "route", "outcome", "expected"),
    [
        (A, SESSION, "never", {1: Unavailable}),
        (A, SESSION, "forgotten", {1: ResponseError}),
        (A, (b"plain",), "forgotten", {1: OutcomeUnknown}),
        (PLAIN, (b"plain",), "forgotten", {1: OutcomeUnknown}),
    ],
)
def test_a_broken_connection_is_settled_in_terms_that_the_client_knows(primary, route, outcome, expected):
    replica = Replica(primary)
    replica.write(1, route=route)
    replica.wires[0].end()
    replica.run(5000)
    assert replica.outstanding == 1
    replica.outcome = outcome
    replica.run(200)
    assert (replica.outcomes(), replica.outstanding, replica.wires[1].writes) == (expected, 0, [])


@pytest.mark.parametrize("primary", [A, PLAIN])
def test_a_write_in_doubt_does_not_delay_a_failover(primary):
    replica = Replica(primary)
    replica.write(1, route=SESSION)
    replica.is_cut_off = True
    replica.wires[0].end()
    replica.follow(B)
    assert replica.outcomes() == {1: OutcomeUnknown}


def test_writes_are_answered_if_the_primary_never_returns():
    replica = Replica(PLAIN)
    replica.write(1, route=SESSION)
    replica.write(2, route=SESSION, has_deadline=False)
    replica.is_cut_off = True
    replica.wires[0].end()
    replica.run(41_000)
    assert replica.outcomes() == {1: OutcomeUnknown}
    replica.run(int(FORWARD_DOUBT_S_MAX * 1000))
    assert replica.outcomes() == {1: OutcomeUnknown, 2: OutcomeUnknown}


def test_a_closed_session_is_no_concern_of_the_client():
    replica = Replica()
    replica.write(1, route=SESSION)
    replica.wires[0].refuse("NOSESSION")
    assert replica.outcomes() == {1: Unavailable}


def test_the_primary_keeps_its_replies_while_any_is_missing():
    replica = Replica()
    replica.write(0)
    replica.write(0)
    assert [one[-2][1] & frames.CAUGHT_UP for one in replica.wires[0].writes] == [frames.CAUGHT_UP, 0]


def test_a_primary_of_an_older_release_gets_no_write():
    replica = Replica(PLAIN, has_sessions=False)
    replica.write(1, route=SESSION)
    assert (replica.outcomes(), replica.wires[0].writes) == ({1: ReleaseMismatch}, [])


def test_without_a_primary_writes_are_unavailable():
    replica = Replica(Primary("", b"none"))
    replica.write(1)
    replica.run(5100)
    assert (replica.outcomes(), replica.wires) == ({1: Unavailable}, [])


def test_a_replica_passes_on_writes_from_outside_of_its_cluster():
    replica = Replica()
    replica.applied = [5, 7]
    for client in (b"one", b"two"):
        replica.write(2, route=(b"outsider", client, envelopes.MARK))
    for place in (0, 1):
        replica.wires[0].answer(place, stamps=(5, 7))
    assert [reply[1:3] for reply in replica.replies] == [
        [client, envelopes.for_reply([5, 7])] for client in (b"one", b"two")
    ]


def test_a_new_connection_resolves_the_name_again(monkeypatch):
    selector, port, writes = Selector(), "*", None
    with zmq.Context() as context:
        network = Network(context, selector, Security("off"))
        for ip in ("127.0.0.1", "127.0.0.2"):
            monkeypatch.setattr(socket, "getaddrinfo", lambda *_, ip=ip, **__: [(0, 0, 0, "", (ip, 0))])
            with context.socket(zmq.ROUTER) as router:
                router.linger = 0
                router.bind(f"tcp://{ip}:{port}")
                port = router.last_endpoint.decode().rpartition(":")[2]
                address = f"tcp://primary.invalid:{port}"
                writes = writes or UpstreamWrites(
                    Primary(address), links_to(network, address), print, time.monotonic
                )
                wait_until(
                    lambda one=writes: (one.tick(), selector.run(10), router.poll(0))[2], 30, "a hello"
                )
        writes.close("")
    selector.close()
