"""A malformed message gets a typed error and changes no state, and no message ends a relay."""

import random
from dataclasses import fields
from unittest import mock

import pytest

from shmcache.errors import ProtocolError
from shmcache.protocol.wire import control, frames
from shmcache.replication.followers import Followers
from shmcache.replication.messages import CALLS
from tests.cluster.simulation import settled
from tests.simulation import operators
from tests.simulation.instance import Instance
from tests.support.seeds import run_seed

ODD = (None, -1, 3, 8, 2**64 - 1, 0.5, float("inf"), "text", "x" * 5_000, b"\xff", [], [[]], {}, {"0": -1})
PLAUSIBLE = {
    **dict.fromkeys(("name", "instance", "replica", "to", "libraries", "attempt"), "x"),
    **dict.fromkeys(("host", "router", "primary", "address"), "tcp://c:1"),
    **{"terms": [{"id": 1, "kind": "start", "epoch": 1}], "data": None},
    **{"slots": bytes(2048), "path": [], "report": {}, "followed": {"history": 1, "positions": {}}},
}


def calm(kind):
    world = settled(2) if kind == "cluster" else operators.World(0, faults=())
    world.is_punctual = True
    world.run(2_000)
    return world


def arguments_of(name):
    names = (one.name.rstrip("_") for one in fields(CALLS[name]))
    return {field: PLAUSIBLE.get(field, 0) for field in names}


def state_of(node):
    relay = node.relay
    followers = repr(relay.node.acks.followers), [*relay.followers._copies._copies]
    return relay.node.state.identity(), relay.node.is_paused, [*relay.roles.links.values()], followers


@pytest.mark.parametrize("kind", ["operators", "cluster"])
def test_each_field_of_each_call(kind):
    world, refused = calm(kind), 0
    node = world.writers()[0]
    for name in sorted(CALLS.keys() - {"move_save"}):
        for field in (arguments := arguments_of(name)):
            for value in ODD:
                before, results = state_of(node), node.call(name, **arguments | {field: value})
                if results and "malformed" in str(results[0]):
                    refused += 1
                    assert isinstance(results[0], ProtocolError) and f"{name}.{field}" in str(results[0])
                    assert state_of(node) == before
                world.run_events()
    assert refused > 400


def test_our_own_exception_is_not_blamed_on_the_sender():
    node = calm("operators").nodes["a"]
    with mock.patch.object(Followers, "welcome", side_effect=KeyError), pytest.raises(KeyError):
        node.call("hello", **arguments_of("hello"))


@pytest.mark.slow_after_first
@pytest.mark.parametrize("turn", range(3))
def test_histories_survive_malformed_replies(turn, monkeypatch):
    chance, on_message, spoiled = random.Random(run_seed() + turn), Instance.on_message, []

    def spoil(node, peer, message):
        result = None if isinstance(message, bytes) else control.read_reply(message)
        if isinstance(result, dict) and node.world.faults and chance.random() < 0.1:
            field = chance.choice([*result])
            spoiled.append(
                chance.choice([[], {}, result | {field: chance.choice((-1, 0.5, [[]], {"x": 1}))}])
            )
            message = control.reply(spoiled[-1], frames.request_id_of(message[0]))
        on_message(node, peer, message)

    monkeypatch.setattr(Instance, "on_message", spoil)
    operators.history(turn)
    assert spoiled
