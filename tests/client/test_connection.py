"""The state machine of a connection, with a network and a clock that the test controls."""

import math

import pytest

from shmcache.client.transport.connection import Connection
from shmcache.errors import NotAuthorized, ResponseError
from shmcache.protocol.connections.handshake import Aborts
from shmcache.protocol.releases import RELEASE
from shmcache.protocol.wire import codec, control, frames

A, B, C, D = range(1 << 40, (1 << 40) + 4)


class Link:
    has_ended, poll_s, largest_owed, is_closed = False, math.inf, 0, False
    moved = 0, 0, False

    def __init__(self, token):
        self.token, self.calls, self.requests, self.replies, self.error = token, [], [], [], None

    def connect(self):
        return True

    def send(self, message):
        header = frames.unpack_header(message[0])
        if header.flags & frames.CONTROL:
            self.calls.append((header.request_id, *codec.decode_control(message[1])))
        else:
            self.requests.append(header)
        return True

    def receive(self):
        if self.error:
            raise self.error
        replies, self.replies = self.replies, []
        return replies

    def traffic(self):
        return self.moved

    def close(self):
        self.is_closed = True


class World:
    def __init__(self, is_local=False, address="", **hello):
        self.now, self.links, self.results = 100.0, [], {}
        self.connection = Connection(self.open_link, lambda: self.now, is_local=is_local, router=address)
        assert not self.send(A)
        self.run(0)
        self.greet(**hello)

    def open_link(self, token, _attempt):
        self.links.append(Link(token))
        return self.links[-1]

    def take(self, reply):
        found = control.read_reply(reply)
        name = getattr(found, "code", type(found).__name__) if isinstance(found, Exception) else found
        number = frames.request_id_of(reply[0])
        assert number not in self.results
        self.results[number] = name

    def send(self, *numbers, timeout=60):
        messages = ((one, (frames.pack_header(request_id=one), b"")) for one in numbers)
        return all(self.connection.send(*message, self, self.now + timeout) for message in messages)

    def run(self, seconds):
        """A link has signalled, and then only timers wake the connection."""
        end = self.now + seconds
        self.connection.advance()
        for _ in range(1_000):
            if self.connection.due_at > end:
                self.now = end
                return
            self.now = max(self.now, self.connection.due_at)
            self.connection.advance()
        pytest.fail("a busy loop")

    def reply(self, number, result, link=-1):
        self.links[link].replies.append(control.reply(result, number))
        self.run(0)

    def answer(self, name, result, link=-1):
        number, found, arguments = self.links[link].calls.pop(0)
        assert found == name
        self.reply(number, result, link)
        return arguments

    def greet(self, ahead_s=0, router=b"one", link=-1):
        reply = {"us": int((self.now + ahead_s) * 1e6), "router": router, "release": RELEASE}
        self.answer("clock", reply, link)

    def reset(self):
        self.links[-1].has_ended = True
        self.run(0)


def test_each_request_of_a_broken_link_is_settled_and_none_is_sent_again():
    world = World()
    assert world.send(A, B, C, D)
    world.reset()
    world.greet()
    asked = world.answer("outcomes", [control.reply(7, A), "never", "forgotten", "pending"])
    assert asked == {"token": world.links[0].token, "ids": [A, B, C, D]}
    world.reset()
    world.greet()
    assert world.answer("outcomes", [control.reply(8, D)]) == {**asked, "ids": [D]}
    assert world.results == {A: 7, B: "Unavailable", C: "FORGOTTEN", D: 8}
    assert [len(link.requests) for link in world.links] == [4, 0, 0]
    assert len({link.token for link in world.links}) == 3


def test_too_old_a_server_that_takes_over_the_address_gets_no_request():
    world = World(address="tcp://host:1")
    world.send(A)
    world.reset()
    world.answer("clock", {"us": 0})
    assert world.send(B)
    assert world.results == {A: "OutcomeUnknown", B: "ReleaseMismatch"}
    assert world.links[-1].is_closed and not world.links[-1].requests
    world.run(1)
    assert not world.send(C)
    world.run(0)
    world.greet()
    assert world.send(C) and len(world.links[-1].requests) == 1


def test_a_refusal_of_the_question_says_nothing_about_the_write():
    world = World()
    world.send(A)
    world.reset()
    world.greet()
    world.answer("outcomes", ResponseError("UNAVAILABLE", "the router stopped; not executed"))
    world.run(0.2)
    world.answer("outcomes", None)
    assert world.results == {A: "FORGOTTEN"}


def test_a_rebooted_server_knows_no_outcome_and_has_another_clock():
    world = World(ahead_s=5_000)
    world.send(A)
    world.reset()
    world.greet(ahead_s=-90, router=b"two")
    assert world.send(B, timeout=2)
    assert world.results == {A: "OutcomeUnknown"}
    assert world.links[1].requests[0].deadline_us == 12_000_000


def test_a_deadline_is_never_late_after_a_month_of_drift():
    world = World()
    world.run(30 * 86_400)
    assert not world.send(A, timeout=5)
    world.greet(ahead_s=-100)
    assert world.send(A, timeout=5)
    assert world.links[0].requests[0].deadline_us == int((world.now - 95) * 1e6)


def test_requests_after_the_end_of_a_session_are_not_in_doubt():
    world, refusal = World(), ResponseError("NOSESSION", "")
    world.send(A, B)
    world.reply(A, refusal)
    assert not world.send(C)
    world.reply(B, refusal)
    world.answer("clock", refusal)
    assert (world.results, world.links[0].is_closed) == ({A: "Unavailable", B: "Unavailable"}, True)


def test_a_forgotten_link_is_replaced_within_two_seconds_although_a_proxy_acknowledges_requests():
    world = World()
    for step in range(16):
        world.send(A + step, timeout=0.1)
        world.links[0].moved = 0, 100 * step, True
        world.run(0.1)
        world.connection.waiting.clear()
    world.greet()
    assert [link.is_closed for link in world.links] == [True, False]


def test_one_short_call_replaces_a_link_that_an_outage_has_left_dead():
    world = World()
    world.send(A)
    world.connection.waiting.clear()
    world.run(60)
    before = len(world.links)
    world.send(B, timeout=0.01)
    world.connection.waiting.clear()
    world.run(0.01)
    world.greet(link=before)
    assert world.links[0].is_closed


def test_a_forgotten_link_is_replaced_although_its_clock_is_too_old_for_any_request():
    world = World()
    world.run(3_600)
    for _ in range(18):
        assert not world.send(A, timeout=0.1)
        world.run(0.1)
        world.connection.rest()
    world.greet(link=1)
    assert world.links[0].is_closed


def test_the_clock_is_renewed_by_an_answer_that_comes_after_the_call():
    world = World()
    world.run(31)
    world.send(A)
    world.reply(A, 1)
    world.connection.rest()
    world.greet()
    assert world.connection.peer.clock.valid_until > world.now


@pytest.mark.parametrize("is_local", [False, True])
def test_an_ended_session_is_replaced_although_its_link_is_congested(is_local):
    world = World(is_local)
    world.send(A, B)
    world.links[0].send = lambda _message: False
    world.reply(A, ResponseError("NOSESSION", ""))
    world.reply(B, ResponseError("NOSESSION", ""))
    world.run(2)
    world.greet(link=1)
    assert world.send(C)


def test_later_requests_do_not_count_as_the_upload_of_a_large_one():
    world = World()
    world.send(A)
    world.links[0].largest_owed = 8_000
    for step in range(20):
        world.links[0].moved = 0, 5_000 * step, True
        world.run(0.1)
    assert len(world.links) == 2


def test_a_download_may_pause_for_a_second():
    world = World()
    world.send(A)
    for step in range(50):
        world.links[0].moved = step, 0, False
        world.run(1)
    assert len(world.links) == 1


def test_a_download_gets_20_seconds_if_the_kernel_counts_no_bytes():
    world = World()
    world.links[0].moved = None
    world.send(A)
    world.run(20)
    assert len(world.links) == 1
    world.run(3)
    assert len(world.links) > 1


def test_a_stopped_server_keeps_its_link():
    world = World()
    world.send(A)
    world.run(50)
    assert sum(not link.is_closed for link in world.links) <= 4
    world.reply(A, 1, link=0)
    assert [link for link in world.links if not link.is_closed] == world.links[:1]
    assert world.results == {A: 1}


@pytest.mark.parametrize("is_upload", [False, True])
def test_moving_bytes_count_as_life(is_upload):
    world = World()
    world.send(A)
    world.links[0].largest_owed = 1 << 20
    for step in range(200):
        world.links[0].moved = (0, step, True) if is_upload else (step, 0, False)
        world.run(0.25)
    assert len(world.links) == 1


def test_a_large_request_gets_more_time_soon_after_a_link_was_replaced():
    world = World()

    def seconds_until_replaced(number):
        began, link = world.now, world.links[-1]
        assert world.send(number)
        link.largest_owed, link.moved = 128 << 10, (0, 0, True)
        while link is world.links[-1]:
            world.run(0.1)
        world.greet()
        world.answer("outcomes", ["never"])
        return int(world.now - began)

    assert [seconds_until_replaced(number) for number in (A, B, C)] == [2, 5, 17]
    world.run(100)
    assert seconds_until_replaced(D) == 2
    # A firewall that forgets idle links is no evidence of an ever slower proxy.
    for number in range(D + 1, D + 4):
        world.run(20)
        assert seconds_until_replaced(number) == 5


def test_only_repeated_aborts_of_a_handshake_count_as_a_wrong_key():
    assert [*map(Aborts().has_lasted, [0, 1.5, 1.6, 1.7, 60])] == [False, False, False, True, False]


def test_a_revoked_key_leaves_a_sent_write_unknown():
    world = World()
    world.send(A)
    world.reset()
    world.links[1].error = NotAuthorized("revoked")
    world.run(0)
    world.send(B)
    assert world.results == {A: "OutcomeUnknown", B: "NOAUTH"}
