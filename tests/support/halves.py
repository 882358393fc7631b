"""Somebody who writes several keys together, and how often readers see one half of it."""

import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from tests.support.instance import RunningInstance

READS_S = 1.0

TOGETHER = """
import sys, shmcache
cache = shmcache.connect(sys.argv[1], timeout=60)
keys = sys.argv[2].split()
number = 0
while True:
    number += 1
    try:
        cache.mset(dict.fromkeys(keys, number))
    except shmcache.errors.OutcomeUnknown:
        pass
    if number == 1: print("begun", flush=True)
"""
TRANSACTION = TOGETHER.replace("cache.mset(dict.fromkeys(keys, number))", "cache.pipeline(transaction=True).mset(dict.fromkeys(keys, number)).execute()")
FIELDS = TOGETHER.replace("cache.mset(dict", "cache.hset('large', mapping=dict")
"""Of one hash."""


@contextmanager
def writing(program: str, instance: RunningInstance, keys: Sequence[str]) -> Iterator[None]:
    """Somebody who gives all keys the next number again and again."""
    with subprocess.Popen([sys.executable, "-c", program, instance.url, " ".join(keys)], stdout=subprocess.PIPE) as writer:
        assert writer.stdout is not None
        assert writer.stdout.readline() == b"begun\n"
        try:
            yield
        finally:
            assert writer.poll() is None, "the writer failed"
            writer.kill()


def halves(read: Callable[[], list[Any]], *, together: bool, seconds: float = READS_S) -> tuple[int, int]:
    """How many of the reads saw the keys at different numbers (`together`), or one that was older than what had been seen; and how many there were."""
    wrong = count = newest = 0
    until = time.monotonic() + seconds
    while time.monotonic() < until:
        for _ in range(100):
            numbers = [int(value) for value in read()]
            wrong += numbers != sorted(numbers) or numbers[0] < newest or (together and numbers[0] != numbers[-1])
            newest = max(newest, numbers[-1])
            count += 1
    return wrong, count
