"""Random subscriptions and messages of any number and size get the replies and deliveries of a real Redis."""

import contextlib
import random
import zlib

import pytest
import redis

from tests.support.programs import program_or_skip
from tests.support.real_redis import real_redis
from tests.support.seeds import run_seed
from tests.support.tiers import scaled

GLOBS = ["n:%d", "n:%d*", "n:%d?", "*:%d", "[mn]:%d", "n\\:%d", "n:%d[^1]"]
SIZES = [0, 1, 16_400, 70_000, 1_100_000, 3_200_000]


def story(seed):
    """Pairs of a client's role and its commands. The first ones exceed the limits of earlier releases."""
    choice = random.Random(seed)
    most = scaled(10_050, 100_000)

    def names(kind, count):
        numbers = choice.sample(range(most), count)
        return [(choice.choice(GLOBS) if kind == "P" else "n:%d") % number for number in numbers]

    yield "subscriber", [["SUBSCRIBE", *names("", most)], ["PSUBSCRIBE", *names("P", most // 9)]]
    for size in SIZES * scaled(3, 30):
        kind, verb = choice.choice(["", "P", "S"]), choice.choice(["SUBSCRIBE", "UNSUBSCRIBE"])
        yield "subscriber", [[kind + verb, *names(kind, choice.choice([1, 30, 2_000]))]]
        yield "publisher", [[choice.choice(["PUBLISH", "SPUBLISH"]), name, "x"] for name in names("", 30)]
        large = ["PUBLISH", *names("", 1), choice.randbytes(size)]
        script = ["EVAL", "return redis.call(unpack(ARGV))", 0, *large]
        yield "publisher", choice.choice([[large], [["MULTI"], large, ["EXEC"]], [script]])
        yield "publisher", [["PUBSUB", "NUMPAT"], ["PUBSUB", "NUMSUB", *names("", 5)]]


def outcomes(port, seed):
    """The replies and deliveries of each step."""
    publisher, subscriber = (redis.Connection(port=port, socket_timeout=60, protocol=2) for _ in range(2))
    try:
        for role, commands in story(seed):
            if role == "subscriber":
                for command in commands:
                    subscriber.send_command(*command)
                    yield [subscriber.read_response() for _ in command[1:]]
                continue
            publisher.send_packed_command(publisher.pack_commands(commands))
            replies = [publisher.read_response() for _ in commands]
            yield replies
            if commands[0][0] != "PUBSUB":
                count = sum(replies[-1] if commands[0] == ["MULTI"] else replies)
                deliveries = (subscriber.read_response() for _ in range(count))
                # Redis has no order among the patterns that match one message.
                yield sorted((one[:-1], zlib.crc32(one[-1])) for one in deliveries)
    finally:
        publisher.disconnect()
        subscriber.disconnect()


@pytest.mark.alone  # A script waits only a second for the hub.
def test_random_subscriptions_and_messages(instance):
    seed = run_seed()
    with (
        real_redis(program_or_skip("redis-server")) as peer,
        contextlib.closing(outcomes(instance.resp_port, seed)) as ours,
        contextlib.closing(outcomes(peer.port, seed)) as theirs,
    ):
        for step, (found, expected) in enumerate(zip(ours, theirs, strict=True)):
            assert found == expected, f"seed {seed}, step {step}"
