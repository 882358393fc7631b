"""A large write into a shard of small keys waits while the worker evicts between other requests."""

import pytest
import redis

import shmcache
from shmcache import _engine
from shmcache.protocol.wire import codec, frames
from shmcache.protocol.wire.lines import SCHEME, Opening
from tests.support.instance import running_instance, wait_until
from tests.support.room import MB, PATIENCE_S, Sender, stats
from tests.support.signals import stopped
from tests.support.wire import wire

SIZE = 3 * MB
GROW = ("SETRANGE", "large", SIZE - 1, "x")
"""A large write that fits into the line's ring."""


@pytest.fixture(scope="module")
def started():
    with running_instance(memory="4MB", policy="volatile-lru", resp="127.0.0.1:0", worker_timeout=0) as found:
        yield found


@pytest.fixture
def full(started):
    """Only its present keys can be evicted."""
    with shmcache.connect(started.url, timeout=PATIENCE_S) as client:
        client.flushall()
        for start in range(0, 40_000, 2_000):
            pairs = [word for key in range(start, start + 2_000) for word in (key, bytes(64))]
            client.execute_command("MSETEX", 2_000, *pairs, "EX", 3600)
    return started


def test_other_senders_are_served_meanwhile_and_its_own_keep_their_order(full):
    # Frames with unknown options are answered one between two slices.
    writer, other = Sender(full), Sender(full, options={"ack_timeout_ms": 1})
    before = stats(full)
    with stopped(full.worker_pid()):
        first = writer.send(("INCR", "count"), GROW, ("INCR", "count"))
        second = writer.send(("STRLEN", "large"), flags=frames.READ_ONLY)
        # The first slices only survey the index, at least 32 of its 6,000 buckets each.
        looks = [other.send(("EXISTS", "large"), ("DBSIZE",)) for _ in range(250)]
    assert (writer.reply(first), writer.reply(second)) == ([1, SIZE, 2], [SIZE])
    assert len({keys for exists, keys in map(other.reply, looks) if not exists}) > 1
    after = stats(full)
    assert (after["errors"], after["waiting_writes"]) == (before["errors"], 0)
    assert after["used_bytes"] > 3.5 * MB


def test_a_shared_line_holds_back_only_the_same_sender(full):
    endpoint = next(each for each in full.snapshot().shards[0].endpoints if each.startswith(SCHEME))
    line = wait_until(Opening(endpoint, waits=True, is_large=True).line, PATIENCE_S)
    one, other = 0, _engine.SENDER_BITS
    with stopped(full.worker_pid()):
        for number, command in (
            (one + 1, GROW),
            (one + 2, ("STRLEN", "large")),
            (other + 3, ("STRLEN", "large")),
        ):
            line.send(frames.pack_header(request_id=number), codec.encode_commands([command]))
    replies = [wait_until(line.wait, PATIENCE_S) for _ in range(3)]
    found = [(frames.request_id_of(header), codec.decode_results(payload)) for header, payload in replies]
    assert found == [(other + 3, [0]), (1, [SIZE]), (2, [SIZE])]


@pytest.mark.parametrize("way", ["worker", "router"])
def test_zeromq_keeps_the_order(full, way):
    with wire(
        full.tcp if way == "router" else full.snapshot().shards[0].endpoints[0], PATIENCE_S * 1000
    ) as one:
        one.send(("INCR", "count"), ("SET", "large", bytes(SIZE)))
        one.send(("INCR", "count"), ("APPEND", "large", "x"))
        assert [one.receive()[1], one.receive()[1]] == [[1, "OK"], [2, SIZE + 1]]


def test_a_transaction_through_the_redis_port_runs_once(full):
    with redis.Redis(port=full.resp_port) as client:
        assert client.pipeline().incr("count").set("large", bytes(SIZE)).incr("count").execute() == [
            1,
            True,
            2,
        ]
