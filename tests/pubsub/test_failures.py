"""Slow subscribers, a killed hub, full buffers: what is lost is counted and said."""

import json
import os
import signal
import socket
import time
from pathlib import Path
from typing import Any

import pytest
import zmq

import shmcache
from shmcache.client.pubsub.subscriber import Missed
from shmcache.limits import CHANNEL_PATTERNS_MAX
from shmcache.protocol.wire import frames
from shmcache.protocol.wire.channels import unpack_messages
from shmcache.protocol.wire.codec import decode_results, encode_commands, encode_control
from shmcache.protocol.wire.streams import REQUEST, SUBSCRIBE, Records, record, stream_path
from tests.support.instance import RunningInstance, running_instance, wait_until
from tests.support.wire import wire

from .conftest import messages, nothing


def hub_stats(instance: RunningInstance) -> dict[str, Any]:
    with wire(instance.snapshot().hub_endpoints[0]) as connection:
        return connection.control("stats")["hub"]  # type: ignore[no-any-return]


@pytest.mark.slow_after_first
@pytest.mark.parametrize("way", ["stream", "zmq"])
def test_slow_subscriber_loses_is_told_and_slows_nobody(way: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """One that does not read loses what its queue cannot hold, learns how many, and the hub counts and
    warns.
    """
    payload = b"x" * 10_000
    total = 6_000
    # With a small queue in the subscriber, the hub's fills up.
    monkeypatch.setattr("shmcache.client.transport.sockets.CHANNEL_RECEIVE_MESSAGES", 10)
    with (
        running_instance(channels=True, channel_queue=100) as instance,
        shmcache.connect(instance.url) as client,
        shmcache.connect(instance.tcp if way == "zmq" else instance.url) as remote,
    ):
        slow = remote.pubsub(ignore_subscribe_messages=True)
        slow.subscribe("flood")
        quick = client.pubsub(ignore_subscribe_messages=True)
        quick.subscribe("flood")
        watcher = client.pubsub(ignore_subscribe_messages=True)
        watcher.subscribe("__shmcache__:events")
        wait_until(lambda: client.pubsub_numsub("flood") == [(b"flood", 2)])
        for at in range(0, total, 50):
            client.publish_many(("flood", payload) for _ in range(50))
            assert [m["seq"] for m in messages(quick, 50)] == list(range(at + 1, at + 51))
        came = missed = 0
        while came + missed < total:
            message = slow.get_message(timeout=60)
            assert message is not None, (came, missed)
            if isinstance(message, Missed):
                assert message.count
                missed += message.count
            else:
                came += 1
        assert missed > 0
        assert came + missed == total
        wait_until(lambda: hub_stats(instance)["dropped"] == missed)
        (flood,) = [c for c in hub_stats(instance)["by_channel"] if c["channel"] == b"flood"]
        assert (flood["messages"], flood["dropped"], flood["subscribers"]) == (total, missed, 2)
        warned = 0
        while warned < missed:
            (event,) = messages(watcher, 1)
            event = json.loads(event["data"])
            assert (event["event"], event["channel"]) == ("dropped", "flood")
            warned += event["count"]
        assert warned == missed
        for subscriber in (slow, quick, watcher):
            subscriber.close()
        wait_until(lambda: "too slow" in instance.log())


def test_killed_hub_comes_back_with_its_subscriptions() -> None:
    """kill -9: publish works again within seconds, subscribers are told that they may have missed
    something.
    """
    with running_instance(channels=True) as instance:
        for url in (instance.url, instance.tcp):
            with shmcache.connect(url) as client, client.pubsub(ignore_subscribe_messages=True) as subscriber:
                subscriber.subscribe("c")
                subscriber.psubscribe("c*")
                client.publish("c", "before")
                assert len(messages(subscriber, 2)) == 2
                generation = instance.snapshot().hub_generation
                os.kill(instance.hub_pid(), signal.SIGKILL)
                wait_until(
                    lambda g=generation: instance.snapshot().hub_generation != g and instance.hub_pid()
                )
                gaps = messages(subscriber, 2, seconds=10)
                assert [(type(m), m["data"]) for m in gaps] == [(Missed, None)] * 2
                wait_until(lambda c=client: c.publish("c", "after", timeout=2) == 2)
                assert {m["type"] for m in messages(subscriber, 2)} == {"message", "pmessage"}
                client.set("key", "value")


@pytest.mark.slow
def test_subscriber_follows_an_instance_that_is_restarted() -> None:
    """A new start of the whole instance: the subscriber finds it again by itself."""
    with running_instance(channels=True) as instance, shmcache.connect(instance.url) as client:
        with client.pubsub(ignore_subscribe_messages=True) as subscriber:
            subscriber.subscribe("c")
            instance.stop()
            instance.start()
            (gap,) = messages(subscriber, 1, seconds=20)
            assert gap == Missed(type="missed", pattern=None, channel=b"c", data=None, seq=None) | {
                "seq": gap["seq"]
            }
            wait_until(lambda: client.publish("c", "again") == 1)
            assert messages(subscriber, 1)[-1]["data"] == b"again"


def test_end_of_a_burst_that_was_dropped_is_noticed(with_channels: RunningInstance) -> None:
    """Also when no message follows: an idle subscriber asks how far its channels are."""
    with (
        shmcache.connect(with_channels.url) as client,
        client.pubsub(ignore_subscribe_messages=True) as subscriber,
    ):
        subscriber.subscribe("tail-loss")
        client.publish("tail-loss", "1")
        messages(subscriber, 1)
        subscriber._links[None].socket.unsubscribe(b"ctail-loss\0")
        wait_until(lambda: client.pubsub_numsub("tail-loss") == [(b"tail-loss", 0)])
        assert client.publish("tail-loss", "never comes") == 0
        subscriber._links[None].socket.subscribe(b"ctail-loss\0")
        (gap,) = messages(subscriber, 1)
        assert isinstance(gap, Missed)
        assert gap.count >= 1
        assert nothing(subscriber)


HOSTILE = [
    [b""],
    [b"x"],
    [b"x" * 24, b""],
    [frames.pack_header(), b"\xc1"],
    [frames.pack_header(), b"\x91\x90"],
    [frames.pack_header(), b"\x91\x93\x90\xc4\x01a\xc4\x01b"],
    [frames.pack_header(), b"\x91\x93\xa7PUBLISH\x90\x90"],
    [frames.pack_header(), b"cno end"],
    [frames.pack_header(), b"c\0no name"],
    [frames.pack_header(flags=frames.CONTROL), b"\x92\xa7forward\x81\xa8messages\x91\x90"],
    [frames.pack_header(flags=frames.CONTROL), b"\x92\xa6replay\x81\xa5topic\xc0"],
    [frames.pack_header(flags=frames.CONTROL), b"\x92\xa7dropped\x82\xa5topic\xc4\x00\xa5count\xff"],
    [frames.pack_header(flags=frames.CONTROL), b"\x92\xa8upstream\x81\xa9endpoints\x91\xa1x"],
    [frames.pack_header(flags=frames.CONTROL), b"\x92\xa4none\x80"],
    [b"a", b"b", b"c", b"d"],
]


GARBAGE = [b"", b"\x01", b"\x01?", b"\x01?short", b"\x01?nonceabcp\0", b"\x02hello", b"\x00never"]
GARBAGE += [b"\x01" + b"c" * 4000, b"\x01p[\0", b"\x01p" + b"*a" * 1000 + b"\0", b"\x01c\0", b"\xff" * 300]
"""What an XSUB socket can send to the hub's XPUB."""


@pytest.mark.parametrize("ways", [0, 2], ids=["ipc", "tcp"])
def test_hostile_input_leaves_the_hub_alive(with_channels: RunningInstance, ways: int) -> None:
    """Malformed requests and subscriptions are refused or ignored; everyone else goes on being served."""
    pid = with_channels.hub_pid()
    control, out = with_channels.snapshot().hub_endpoints[ways : ways + 2]
    with zmq.Context() as context:
        dealer, peer, sub = context.socket(zmq.DEALER), context.socket(zmq.XSUB), context.socket(zmq.SUB)
        for one, endpoint in ((dealer, control), (peer, out), (sub, out)):
            one.linger = 500
            one.connect(endpoint)
        for message in HOSTILE:
            dealer.send_multipart(message)
        for data in GARBAGE:
            peer.send(data)
        # Larger than any topic: the connection is closed, not the hub.
        sub.subscribe(b"c" + b"x" * 100_000 + b"\0")
        with shmcache.connect(with_channels.url) as client, client.pubsub(True) as subscriber:
            subscriber.subscribe("still-there")
            assert client.publish("still-there", "yes") >= 1
            assert messages(subscriber, 1)[0]["data"] == b"yes"
            for one in (dealer, peer, sub):
                one.close()
            wait_until(lambda: client.publish("still-there", "yes") == 1)
    assert with_channels.hub_pid() == pid


def test_hostile_streams_leave_the_hub_alive(with_channels: RunningInstance) -> None:
    """Malformed, cut and oversized records end their connection, and what it was subscribed to, alone."""
    pid = with_channels.hub_pid()
    path = stream_path(with_channels.snapshot().hub_endpoints[1])
    hostile = [b"\0\0\0\0+", b"\xff\xff\xff\xffr", b"\x01\0\0\0x", record(SUBSCRIBE, b"c" + b"x" * 9_000 + b"\0")]
    hostile += [record(SUBSCRIBE, topic) for topic in (b"", b"c", b"news", b"c\0c\0")]
    with shmcache.connect(with_channels.url) as client, client.pubsub(True) as subscriber:
        subscriber.subscribe("streams")
        for data in hostile:
            with socket.socket(socket.AF_UNIX) as stranger:
                stranger.settimeout(5)
                stranger.connect(path)
                stranger.sendall(record(SUBSCRIBE, b"cstreams\0"))
                wait_until(lambda: client.publish("streams", "x") == 2)
                stranger.sendall(data)
                while stranger.recv(65536):
                    pass
            wait_until(lambda: client.publish("streams", "x") == 1)
        for message in HOSTILE[2:-1]:
            with socket.socket(socket.AF_UNIX) as stranger:
                stranger.settimeout(5)
                stranger.connect(path)
                stranger.sendall(record(REQUEST, b"".join(message)))
                assert stranger.recv(65536)[4:5] == b"r"
        with socket.socket(socket.AF_UNIX) as stranger:
            # A record that is cut is not executed.
            stranger.connect(path)
            stranger.sendall(record(REQUEST, frames.pack_header() + encode_commands([("PUBLISH", "cut", "x")]))[:-1])
        assert client.publish("streams", "last") == 1
    assert with_channels.hub_pid() == pid
    assert all(c["channel"] != b"cut" for c in hub_stats(with_channels)["by_channel"])


def test_records_come_whole_however_they_are_cut() -> None:
    """Any cut of a stream gives the same records."""
    wanted = [(SUBSCRIBE, b"topic"), (REQUEST, b""), (SUBSCRIBE, b"x" * 300)]
    data = b"".join(record(kind, body) for kind, body in wanted)
    for step in (1, 2, 3, 4, 5, 7, 64, 299, len(data)):
        records = Records(1_000)
        got = [found for at in range(0, len(data), step) for found in records.feed(data[at : at + step])]
        assert got == wanted, step
    with pytest.raises(shmcache.errors.ProtocolError):
        Records(10).feed(record(SUBSCRIBE, b"x" * 10))


@pytest.mark.slow
def test_flood_of_requests_is_answered_by_errors_not_by_death(with_channels: RunningInstance) -> None:
    """Patterns over the limit are refused with a typed error; those in use go on."""
    with shmcache.connect(with_channels.url, timeout=100) as client, client.pubsub(True) as subscriber:
        with pytest.raises(shmcache.errors.LimitExceeded, match=r"subscription limit.*102400 patterns"):
            subscriber.psubscribe(*(f"limit-{n}-*" for n in range(CHANNEL_PATTERNS_MAX + 1)))
        assert not subscriber.patterns
        wait_until(lambda: client.pubsub_numpat() == 0)
        subscriber.psubscribe("limit-*")
        client.publish("limit-1", "x")
        assert messages(subscriber, 1)


def test_malformed_frames_do_not_reach_the_caller(with_channels: RunningInstance) -> None:
    """A subscriber survives whatever a hub of another kind might send."""
    with shmcache.connect(with_channels.url) as client, client.pubsub(True) as subscriber:
        subscriber.subscribe("frames")
        client.publish("frames", "x")
        time.sleep(0.1)
        good = subscriber._links[None].socket.recv()
        state = subscriber._links[None].state
        for cut in range(len(good) - 2):
            state.feed(good[:cut])
        state.feed(good[:8] + b"\xff" + good[8:])
        assert state.malformed > 50
        assert not state.events
        state.feed(good)
        (message,) = unpack_messages(good)
        assert good.startswith(message.topic) and good.endswith(message.channel + message.payload)
        assert len(good) == len(message.topic) + 64 + len(message.channel) + len(message.payload)
        assert state.events.popleft()[0]["data"] == b"x"


def test_requests_of_one_stream_keep_their_order(with_channels: RunningInstance) -> None:
    """The engine answers some of them and Python the others. Reports about unknown topics are ignored."""
    requests = [
        frames.pack_header() + encode_commands([("PUBLISH", "mixed", 1)]),
        frames.pack_header() + encode_commands([("publish", "mixed", 2.5), ("PUBSUB", "NUMSUB", "mixed")]),
        frames.pack_header(frames.CONTROL) + encode_control("dropped", {"topic": b"cunknown\0", "count": 10**9}),
        frames.pack_header() + b"cmixed\0three",
    ]
    with socket.socket(socket.AF_UNIX) as stream:
        stream.settimeout(10)
        stream.connect(stream_path(with_channels.snapshot().hub_endpoints[1]))
        stream.sendall(record(SUBSCRIBE, b"cmixed\0") + b"".join(record(REQUEST, request) for request in requests))
        records, came = Records(1_000), list[Any]()
        while len(came) < 7:
            data = stream.recv(1_000)
            assert data
            for kind, body in records.feed(data):
                came.append(decode_results(body[24:]) if kind == REQUEST else unpack_messages(body)[0].payload)
    assert came == [b"1", [1], b"2.5", [1, [b"mixed", 1]], [True], b"three", [1]]
    assert hub_stats(with_channels)["dropped"] < 10**9


def test_idle_hub_and_router_sleep_until_needed() -> None:
    """Neither wakes for a while; then a write reaches its subscriber through both."""
    with running_instance(channels=True, notify="E$") as instance, shmcache.connect(instance.url) as local:
        statuses = [Path(f"/proc/{pid}/status") for pid in (instance.hub_pid(), instance.router_pid())]

        def sleeps() -> list[str]:
            return [line for path in statuses for line in path.read_text().splitlines() if line.startswith("voluntary")]

        def is_asleep() -> bool:
            before = sleeps()
            time.sleep(0.25)
            return sleeps() == before

        with local.pubsub(ignore_subscribe_messages=True) as subscriber:
            subscriber.subscribe("__keyevent@0__:set")
            wait_until(is_asleep)
            with shmcache.connect(instance.tcp) as remote:
                remote.set("woken", 1)
            assert messages(subscriber, 1)[0]["data"] == b"woken"
