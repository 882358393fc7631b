"""Which node a client uses, and where it repeats a request, with scripted nodes."""

import time

import msgpack
import pytest

from shmcache._engine import plan_refusal
from shmcache.client.requests.shards import command_steps
from shmcache.client.requests.transactions import TransactionPlanner
from shmcache.client.requests.watching import guarded_steps
from shmcache.client.routing.endpoints import PROBE, unmarked
from shmcache.client.routing.exchange import Deadline, Reply, Send, refusal_of
from shmcache.client.routing.nodes import Nodes
from shmcache.client.routing.routes import RouterRoute
from shmcache.errors import Loading, OutcomeUnknown, ReadOnly, ResponseError
from shmcache.protocol.releases import RELEASE
from shmcache.protocol.wire import control, frames
from shmcache.protocol.wire.codec import encode_error, encode_results

A, B, C = ADDRESSES = [f"tcp://127.0.0.1:{port}" for port in (1, 2, 3)]


def topology(role, epoch=1, *, shards=1, cluster="one", members=ADDRESSES):
    ranges = [[16384 * n // shards, 16384 * (n + 1) // shards - 1, n] for n in range(shards)]
    found = {
        "id": cluster,
        "role": role,
        "failover_ms": 1500,
        "has_lease": role == "primary",
        "hub": [],
        "sets": {"s0": {"epoch": epoch}},
        "nodes": {one: {"set": "s0", "router": one, "key": ""} for one in members},
    }
    forwarded = {"write_slots": ranges} if role in ("standby", "replica") else {}
    instance = {"slots": ranges, "shards": ranges, "epoch": 1, "clock_us": 1, "release": RELEASE}
    return forwarded | instance | {"cluster": found}


class Chooser:
    def __init__(self, *seeds, **options):
        self.address = None
        self.nodes = Nodes(dict.fromkeys(seeds), self._use, **options)

    def _use(self, choice):
        self.address = choice and choice[0].address

    def hears(self, now, address, *role, **details):
        self.nodes.note(self.nodes.known[address], topology(*role, **details), now)
        return self.address

    def asks(self, address, *moments):
        for now in moments:
            self.nodes.known[address].asked(now)
        self.nodes.decide(moments[-1])
        return self.address


def test_a_forwarding_node_is_used_only_while_the_primary_does_not_answer():
    client = Chooser(B)
    assert client.hears(0, B, "standby") is None
    assert client.asks(A, 0, 0.3) == B
    assert client.hears(0.4, C, "replica") == B
    assert client.hears(0.5, A, "primary") == A


def test_requests_wait_for_a_failover_before_they_take_a_detour():
    client = Chooser(A)
    assert client.hears(0, A, "primary") == A
    assert client.asks(A, 1, 1.1) == A
    assert client.asks(A, 1.3) is None
    assert client.hears(1.3, B, "standby") is None
    assert client.hears(1.4, A, "primary") == A
    assert client.asks(A, 2, 3.5, 5.1) is None
    assert client.hears(5.1, B, "standby") == B


def test_an_earlier_epoch_or_a_node_without_data_is_not_used():
    client = Chooser(A, B, C)
    assert client.hears(0, C, "none", 2) is None
    assert client.hears(1, A, "primary", 1) is None
    assert client.hears(1, B, "primary", 2) == B
    assert client.hears(1.1, A, "primary", 1) == B


def test_an_advertised_address_of_another_cluster_is_not_used():
    client = Chooser(B)
    client.hears(0, B, "standby")
    assert client.hears(0.1, A, "primary", 9, cluster="other") is None
    assert client.hears(0.3, B, "standby") == B


def test_a_rebuilt_cluster_is_used_although_its_epoch_is_lower():
    client = Chooser(A, B)
    assert client.hears(0, A, "primary", 7) == A
    assert client.hears(1, B, "primary", 1, cluster="new") == A
    assert client.hears(2, A, "standby", 1, cluster="new") == B


def test_a_plain_client_on_loopback_learns_no_address_that_needs_encryption():
    client = Chooser(B, only_loopback=True)
    client.hears(0, B, "standby", members=[A, B, "tcp://elsewhere:1", "tcp://no name:1", ""])
    assert set(client.nodes.known) == {A, B}


class Network:
    """Drives steps. `answer(address, header)` returns a result, an error code, or None for silence."""

    def __init__(self, answer):
        self.topologies = {A: topology("primary"), B: topology("standby")}
        self.route = RouterRoute(A, seeds={A: None, B: None})
        self.sent, self._answer = [], answer

    def fail_over(self, shards=1):
        self.topologies = {B: topology("primary", 2, shards=shards)}

    def run(self, steps):
        replies, answer = [], None
        try:
            while True:
                step = steps.send(answer)
                if answer := type(step) is Send:
                    replies += self._replies(step)
                elif replies:
                    answer = replies.pop(0)
                else:
                    answer = time.sleep(max(0, step.until - time.monotonic()))
        except StopIteration as end:
            return end.value

    def _replies(self, step):
        address, use, _ = unmarked(step.endpoint)
        if use == PROBE:
            found = self.topologies.get(address)
        else:
            self.sent.append(address)
            found = self._answer(address, frames.unpack_header(step.header))
        if isinstance(found, Refused):
            return [refusal_of(step.request_id, found.code, "scripted")]
        if isinstance(found, list):
            return [Reply(frames.pack_header(request_id=step.request_id), encode_results(found))]
        return [] if found is None else [Reply(*control.reply(found, step.request_id))]

    def command(self, *args, timeout=60):
        return self.run(command_steps(self.route, args, Deadline.after(timeout)))


class Refused:
    def __init__(self, code):
        self.code = code


def dying(result, shards=1):
    """A takes a request and falls silent. B takes over, and answers `result`."""

    def answer(address, header):
        assert not plan_refusal(header.epoch, 1 + (address == B), 0, is_forwarded=False, is_direct=True)
        assert plan_refusal(header.epoch, 1 + (address == A), 0, is_forwarded=False, is_direct=True)
        return network.fail_over(shards) if address == A else result

    network = Network(answer)
    return network


def test_an_unanswered_write_is_repeated_only_if_that_is_harmless():
    network = dying(["OK"], shards=3)
    assert network.command("MSET", "{a}1", 1, "{a}2", 2) == "OK"
    assert (network.sent[0], network.sent[-1]) == (A, B)
    network = dying([1])
    with pytest.raises(OutcomeUnknown):
        network.command("INCR", "a")
    assert network.sent == [A]
    assert network.command("INCR", "a") == 1


def test_a_repeated_write_that_is_refused_until_the_timeout_has_an_unknown_outcome():
    with pytest.raises(OutcomeUnknown):
        dying(Refused("UNAVAILABLE"), shards=3).command("MSET", "{a}1", 1, "{a}2", 2, timeout=0.6)


def test_a_watched_transaction_without_a_reply_is_not_reported_as_a_conflict():
    network, deadline = dying([ResponseError("ABORTED", "changed")] * 2), Deadline.after(60)
    steps = TransactionPlanner(network.route, deadline).steps([("CHECKSTAMP", "a", 1), ("SET", "a", 2)])
    with pytest.raises(OutcomeUnknown):
        network.run(guarded_steps(network.route, 1, deadline, steps))
    assert B not in network.sent


def test_readonly_is_retried_only_if_a_replica_said_it():
    refusal = msgpack.unpackb(encode_error("READONLY", "this is a replica", {"reason": "replica"}))
    results = [[refusal], [1], [ReadOnly("READONLY", "a script's own error")]]
    network = Network(lambda *_: results.pop(0))
    assert network.command("INCR", "a") == 1
    with pytest.raises(ReadOnly):
        network.command("EVAL", "", 0)


def test_a_read_that_a_sync_refuses_goes_to_another_node():
    loading = [msgpack.unpackb(encode_error("LOADING", "in a sync", {"reason": "replica"}))]
    network = Network(lambda address, _: loading if address == A else [7])
    replica = topology("replica")
    network.topologies = {A: replica}
    with pytest.raises(Loading):
        network.command("SCARD", "a", timeout=0.6)
    network.topologies[B] = replica
    assert network.command("SCARD", "a", timeout=10) == 7


def test_a_single_address_keeps_working_when_its_instance_leaves_the_cluster():
    plain = {name: value for name, value in topology("primary").items() if name != "cluster"}
    network = Network(lambda _, header: network.topologies[A] if header.flags & frames.CONTROL else [1])
    network.route = RouterRoute(A)
    assert (network.command("INCR", "a"), network.route.set_epoch) == (1, 1)
    network.topologies = {A: plain}
    network.route.forget()
    assert (network.command("INCR", "a", timeout=10), network.route.set_epoch) == (1, None)
