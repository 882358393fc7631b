"""Calls libshmcache with bad bytes, or on corrupt regions. A program, because a failure is a crash.

Arguments: the mode, the port, the instance, the seed and the number of rounds.
It prints its counts of local and sent reads.
"""

import contextlib
import ctypes
import mmap
import os
import random
import resource
import sys
from pathlib import Path

from tests.library.test_differential import EVERY_TYPE, OF_EVERY_READ
from tests.support.library import LIBRARY, LocalWire, packed

NUMBERS = [
    b"%d" % (sign * (2**bits - less))
    for bits in (0, 8, 31, 32, 62, 63, 64)
    for sign in (1, -1)
    for less in (0, 1)
]
WORDS = [
    *NUMBERS,
    *b"nan inf -inf (1 [a - + 1e308 #9999999999 u63 i64 s h l set z g p big COUNT LIMIT BIT ANY".split(),
    b"",
]
WORDS += [b"\xffP\x00\xff", b"\xff" * 9, b"k" * 70_000]
LARGE = [b"HSET", b"big", *(b"%d" % (number // 2) for number in range(2000))]
REQUESTS = [
    *OF_EVERY_READ,
    "HGET big 7",
    "HMGET big 1 2 3",
    "HLEN big",
    "SRANDMEMBER set 2",
    "BITCOUNT s 0 1 BIT",
]


def with_bad_words(pick):
    words = pick.choice(REQUESTS).encode().split()
    for _ in range(pick.randint(1, 3)):
        at = pick.randint(1, len(words))
        words[at : at + pick.randint(0, 1)] = [pick.choice(WORDS)] * (pick.random() < 0.9)
    return packed(words)


def with_bad_bytes(data, pick):
    data = bytearray(data)
    for _ in range(pick.randint(1, 4)):
        at = pick.randrange(len(data) + 1)
        data[at : at + pick.randint(0, 3)] = pick.choice(
            [pick.randbytes(1), pick.choice(NUMBERS), b"\r\n", b"*", b"$", b""]
        )
    return bytes(data)


def offer_without_sending(wire, data):
    answered = wire.offer(data)
    assert answered <= len(data)
    while wire.take():
        pass
    # Together they count nothing, and the library takes requests again.
    LIBRARY.shmcache_sent(wire.handle, 1)
    LIBRARY.shmcache_sent(wire.handle, 2**64 - 1)


def call_with_nulls(wire):
    value, length = ctypes.c_void_p(), ctypes.c_size_t()
    for handle in (None, wire.handle):
        assert not LIBRARY.shmcache_offer(handle, None, 9) and not LIBRARY.shmcache_take(handle, None, 9)
        assert not LIBRARY.shmcache_get(handle, None, 9, value, length)
        assert not LIBRARY.shmcache_get(handle, b"s", 1, None, None)
    assert not LIBRARY.shmcache_attach(None, None, 9) and not LIBRARY.shmcache_is_alive(None)
    assert LIBRARY.shmcache_stats(None).reason == b"" and LIBRARY.shmcache_greeting(None)
    LIBRARY.shmcache_sent(None, 1)
    LIBRARY.shmcache_received(None, 1)
    LIBRARY.shmcache_close(None)


def bad_calls(wire, _, pick):
    call_with_nulls(wire)
    line = with_bad_bytes(wire.line, pick)
    LIBRARY.shmcache_attach(wire.handle, line, len(line))
    offer_without_sending(wire, packed("GET s"))
    assert wire.greet()
    for _ in range(50):
        data = with_bad_words(pick)
        offer_without_sending(wire, with_bad_bytes(data * 2, pick) if pick.random() < 0.3 else data)
        wire.get(pick.choice(WORDS))


class Regions:
    """The places of the instance's regions that hold something."""

    def __init__(self, instance):
        self.words = {}
        for path in Path("/dev/shm").glob(f"shmcache.{instance}.*"):
            if path.name.endswith((".data", ".hints", ".permits0")):
                with open(path, "r+b") as file:
                    region = mmap.mmap(file.fileno(), 0)
                    self.words[path.name] = region, [*self._used(file.fileno(), region)]

    @staticmethod
    def _used(fd, region):
        end = 0
        with contextlib.suppress(OSError):
            while True:
                start = os.lseek(fd, end, os.SEEK_DATA)
                end = os.lseek(fd, start, os.SEEK_HOLE)
                words = memoryview(region)[start:end].cast("Q")
                yield from (start + 8 * number for number, word in enumerate(words) if word)

    @contextlib.contextmanager
    def corrupted(self, pick):
        region, places = self.words[pick.choice(sorted(self.words))]
        # Headers and small collections are few words, and come first or stand apart.
        chosen = pick.choices(pick.choice([places, places[:60], places[-400:]]), k=pick.choice([1, 3, 30]))
        before = {at: region[at : at + 8] for at in chosen}
        for at in chosen:
            word = int.from_bytes(before[at], "little")
            word = pick.choice(
                [
                    word ^ 1 << pick.randrange(64),
                    word | 255 << 8 * pick.randrange(8),
                    pick.getrandbits(64),
                    2**64 - 1,
                    0,
                ]
            )
            region[at : at + 8] = word.to_bytes(8, "little")
        yield
        for at, data in before.items():
            region[at : at + 8] = data


def corrupt_regions(wire, regions, pick):
    assert wire.greet()
    requests = [packed(request) for request in REQUESTS]
    with regions.corrupted(pick):
        for request in requests:
            offer_without_sending(wire, request)
        if pick.random() < 0.1:
            # A child maps everything again, and so parses the corrupt view and headers.
            if not (pid := os.fork()):
                LIBRARY.shmcache_attach(wire.handle, wire.line, len(wire.line))
                for request in requests:
                    offer_without_sending(wire, request)
                os._exit(0)
            assert os.waitpid(pid, 0)[1] == 0


def main(mode, port, instance, seed, rounds):
    # A length that asks for gigabytes is a crash on a small host.
    resource.setrlimit(resource.RLIMIT_DATA, (2 << 30, 2 << 30))
    pick = random.Random(int(seed))
    with LocalWire(int(port)) as wire:
        regions = Regions(instance) if mode == "corrupt_regions" else None
        for _ in range(int(rounds)):
            globals()[mode](wire, regions, pick)
        print(wire.stats.local, wire.stats.sent)


SET_UP = [*EVERY_TYPE, LARGE]

if __name__ == "__main__":
    main(*sys.argv[1:])
