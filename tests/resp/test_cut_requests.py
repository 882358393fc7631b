"""However TCP cuts what a client sends, over the real port: every way through the gateway answers the same bytes."""

import random
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest

from .conftest import Wire
from .test_flow import packed

LENGTHS = (0, 1, 2, 40, 3000)


def pipeline(pick: random.Random, count: int, prefix: bytes) -> bytes:
    """Random commands, plain and others, on keys of their own."""
    found = []
    for _ in range(count):
        key = prefix + b"%d" % pick.randrange(5)
        value = pick.choice((b"1", b"\r\n", b"$5\r\n", b"v" * pick.choice(LENGTHS)))
        command = pick.choice(
            (
                (b"SET", key, value),
                (b"GET", key),
                (b"GET", key),
                (b"INCR", key),
                (b"APPEND", key, value),
                (b"DEL", key),
                (b"LPUSH", key + b"l", value),
                (b"LRANGE", key + b"l", b"0", b"3"),
                (b"MSET", key, value, prefix + b"other", b"2"),
                (b"MGET", key, prefix + b"other"),
                (b"ECHO", value),
                (b"PING",),
                (b"get",),
                (b"EVAL", b"return redis.call('INCR', KEYS[1])", b"1", key + b"n"),
            )
        )
        around = (packed(b"MULTI"), packed(b"EXEC")) if pick.random() < 0.05 else (b"", b"")
        found.append(packed(*command).join(around))
    return b"".join(found)


@pytest.mark.parametrize("seed", range(8))
def test_the_same_answers_however_requests_are_cut(wire: Callable[[], Wire], seed: int) -> None:
    pick = random.Random(seed)
    with ThreadPoolExecutor(1) as reading:
        for turn in range(12):
            count, state = pick.randrange(1, 50), pick.getstate()
            whole = wire().send(pipeline(pick, count, b"whole:%d:%d:" % (seed, turn)) + packed(b"QUIT")).rest().removesuffix(b"+OK\r\n")
            pick.setstate(state)
            data = pipeline(pick, count, b"in cuts:%d:%d:" % (seed, turn))
            one = wire()
            # Without an end that would push out what still waits.
            answer = reading.submit(one.read, len(whole))
            while data:
                size = pick.choice((1, 2, 5, 20, 100, 1000))
                one.send(data[:size])
                data = data[size:]
                if pick.random() < 0.3:
                    time.sleep(0.0002)
            assert answer.result() == whole, turn
