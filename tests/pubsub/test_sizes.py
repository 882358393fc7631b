"""Large messages and many subscriptions at default options, and the byte limits of the hub's queues."""

import contextlib
import random

import pytest
import redis
import zmq

import shmcache
from shmcache.errors import LimitExceeded
from shmcache.protocol.wire import control
from tests.support.instance import running_instance, wait_until
from tests.support.releases import LATEST, cases, output, release_python
from tests.support.signals import stopped
from tests.support.tiers import scaled
from tests.support.wheels import BUILD_S_MAX

from .conftest import messages
from .test_failures import hub_stats
from .test_instances import joined

WAIT_S = 60
MB = 1 << 20
LIMIT = 32 * MB
SCRIPT = "return redis.call(ARGV[1], ARGV[2], ARGV[3])"
FLOOD = 310
"""Messages of 1 MB that overflow a queue and the kernel's buffers."""


def payload(size):
    return (random.Random(size).randbytes(1009) * (size // 1009 + 1))[:size]


def connect(url):
    return shmcache.connect(url, timeout=WAIT_S)


def hub_call(instance, name, **arguments):
    return control.call(instance.snapshot().hub_endpoints[0], name, arguments, WAIT_S)


def port_client(instance):
    return redis.Redis(port=instance.resp_port, socket_timeout=WAIT_S, retry=None)


@contextlib.contextmanager
def subscribed(url, *channels):
    with connect(url) as client, client.pubsub(True) as subscriber:
        subscriber.subscribe(*channels)
        yield subscriber


def receives(subscriber, data):
    """Returns a bool, so that pytest does not explain a difference of megabytes."""
    return messages(subscriber, 1, WAIT_S)[0]["data"] == data


def count_missed(subscriber, total):
    """Reads until each of `total` messages has arrived or was reported as missed."""
    arrived = missed = 0
    while arrived + missed < total:
        (message,) = messages(subscriber, 1, WAIT_S)
        arrived += message["type"] == "message"
        missed += message["data"] if message["type"] == "missed" else 0
    assert arrived + missed == total
    return missed


@pytest.fixture(scope="module")
def upper():
    with running_instance(workers=1, channels=True, resp="127.0.0.1:0", worker_timeout=0) as instance:
        yield instance


@pytest.fixture(scope="module")
def lower(upper):
    with running_instance(workers=1, channels=True, channels_upstream=upper.tcp) as instance:
        joined(instance)
        yield instance


@pytest.mark.slow_after_first
@pytest.mark.parametrize("way", ["port", "shm", "tcp", "multi", "script", "shard", "shard script"])
def test_a_message_is_delivered_up_to_the_limit_and_refused_beyond(upper, way):
    with port_client(upper) as port, port.pubsub() as subscriber:
        command = "SPUBLISH" if "shard" in way else "PUBLISH"

        def publish(data):
            if way in ("shm", "tcp"):
                with connect(upper.url if way == "shm" else upper.tcp) as client:
                    return client.publish(way, data)
            if way == "multi":
                (result,) = port.pipeline().publish(way, data).execute(raise_on_error=False)
                if isinstance(result, Exception):
                    raise result
                return result
            return port.execute_command(*("EVAL", SCRIPT, 0) * ("script" in way), command, way, data)

        (subscriber.ssubscribe if "shard" in way else subscriber.subscribe)(way)
        assert subscriber.get_message(timeout=WAIT_S)
        with pytest.raises((LimitExceeded, redis.ResponseError), match=rf"{LIMIT} \(channel_message_size\)"):
            publish(bytes(LIMIT + (2 * MB if way == "tcp" else 1)))
        data = payload(LIMIT if way == "port" else scaled(3 * MB, LIMIT))
        assert publish(data) == 1
        assert receives(subscriber, data)


def test_a_script_is_refused_a_reserved_channel(upper):
    with port_client(upper) as port, pytest.raises(redis.ResponseError, match="reserved"):
        port.eval(SCRIPT, 0, "PUBLISH", "__shmcache__:events", "x")


@pytest.mark.slow
def test_a_large_message_crosses_a_link_both_ways(upper, lower):
    data = payload(scaled(4 * MB, LIMIT))
    for source, target in ((upper.url, lower.url), (lower.url, upper.tcp)):
        with connect(source) as client, subscribed(target, source) as subscriber:
            wait_until(lambda: client.publish(source, "") == 0 and subscriber.get_message(timeout=5), WAIT_S)  # noqa: B023
            client.publish(source, data)
            wait_until(lambda: receives(subscriber, data), WAIT_S)


@pytest.mark.slow
def test_queues_are_limited_in_bytes_and_spare_other_subscribers(upper):
    with contextlib.ExitStack() as stack:
        client = stack.enter_context(connect(upper.url))
        urls = upper.tcp, upper.tcp, upper.url
        fast, *slow = (stack.enter_context(subscribed(url, "flood")) for url in urls)
        plain = stack.enter_context(stack.enter_context(zmq.Context()).socket(zmq.SUB))
        plain.linger, plain.rcvhwm = 0, 1
        plain.connect(upper.snapshot().hub_endpoints[1])
        plain.subscribe(b"cflood\0")
        wait_until(lambda: client.pubsub_numsub("flood") == [(b"flood", 4)], WAIT_S)
        # Small messages fill the subscribers' own queues first.
        sent = [b"x"] * 100 + [bytes(MB)] * FLOOD
        for data in sent:
            client.publish("flood", data)
            assert receives(fast, data)
        wait_until(lambda: client.pubsub_numsub("flood") == [(b"flood", 2)], WAIT_S)
        wait_until(lambda: "its queue is over the limit" in upper.log(), WAIT_S)
        assert all(count_missed(subscriber, len(sent)) > 0 for subscriber in slow)
        client.publish("flood", "again")
        assert all(receives(subscriber, b"again") for subscriber in slow)


@pytest.mark.slow
def test_a_redis_subscriber_is_disconnected_when_the_hub_drops_its_message(upper):
    with (
        connect(upper.url) as client,
        port_client(upper) as port,
        port.pubsub() as busy,
        port.pubsub() as quiet,
    ):
        for subscriber, channel in ((busy, "busy"), (quiet, "quiet")):
            subscriber.subscribe(channel)
            assert subscriber.get_message(timeout=WAIT_S)
        with stopped(upper.child_pid("gateway")):
            for _ in range(FLOOD):
                client.publish("busy", bytes(MB))
            assert client.publish("quiet", "lost") == 1
        wait_until(lambda: client.pubsub_numsub("quiet") == [(b"quiet", 0)], WAIT_S)


@pytest.mark.alone  # The queue must fill before the link times out.
def test_the_queue_for_an_upstream_is_limited_and_its_losses_become_gaps(upper, lower):
    with connect(lower.url) as client, subscribed(upper.url, "late") as subscriber:
        joined(lower)
        with stopped(upper.hub_pid()):
            for _ in range(8):
                client.publish("ballast", bytes(LIMIT))
            client.publish("late", "x")
        assert count_missed(subscriber, 1) == 1


@pytest.mark.slow
def test_subscriptions_beyond_the_limit_are_refused(upper):
    names = [b"%d" % number for number in range(1_000_001)]
    with connect(upper.url) as client, client.pubsub() as subscriber:
        with pytest.raises(LimitExceeded, match="at most 1000000"):
            subscriber.subscribe(*names)
        assert not subscriber.channels
    with port_client(upper) as port, pytest.raises(redis.ResponseError, match="at most 1000000"):
        port.execute_command("SUBSCRIBE", *names)


@pytest.mark.slow
def test_many_subscriptions_reach_an_upstream_and_end_with_their_connection(upper, lower):
    names = [f"many:{number}" for number in range(10_050)]
    with connect(upper.url) as client, subscribed(lower.tcp, *names) as subscriber:
        subscriber.psubscribe(*(f"{name}:*" for name in names[:1_100]))
        wait_until(lambda: hub_stats(upper)["patterns"] == 1_100, WAIT_S)
        for name in (names[-1], "many:1099:x"):
            client.publish(name, name)
            assert receives(subscriber, name.encode())
    wait_until(lambda: hub_stats(upper)["topics"] == 0, WAIT_S)


@pytest.mark.timeout(BUILD_S_MAX)
@pytest.mark.parametrize("release", cases(LATEST))
def test_earlier_clients_send_and_receive_large_messages(upper, release):
    program = """if True:
        import shmcache, sys
        for url in sys.argv[1:]:
            with shmcache.connect(url, timeout=60) as client, client.pubsub(True) as subscriber:
                subscriber.subscribe("earlier")
                client.publish("earlier", bytes(4 << 20))
                print(len(subscriber.get_message(timeout=60)["data"]))
    """
    assert output(release_python(release), program, upper.url, upper.tcp).split() == [str(4 * MB)] * 2
