"""Who writes in all shards takes no more of the others' time than who writes in one."""

import time
from typing import Any, Final

import pytest
import redis

from shmcache._engine import key_slot
from tests.chaos import transfers
from tests.chaos.transfers import DONE
from tests.support.instance import running_instance, wait_until

SHARDS: Final = 3
SECONDS: Final = 1.5
TRIES: Final = 4
TIMES_MAX: Final = 4
KEYS: Final = sorted((f"k{number}" for number in range(12)), key=key_slot)
"""The first lies in the first shard, the last in the last."""


def write_in_one(port: int, counts: Any, seed: int) -> None:
    """For ever, whatever shard it is."""
    client = redis.Redis(port=port)
    while True:
        for key in KEYS:
            client.mset({f"{{{key}}}{number}": seed for number in range(len(KEYS))})
            counts[DONE] += 1


def write_in_all(port: int, counts: Any, seed: int) -> None:
    """For ever, as much at a time."""
    client = redis.Redis(port=port)
    while True:
        client.mset(dict.fromkeys(KEYS, seed))
        counts[DONE] += 1


def p99_ms(port: int, key: str) -> float:
    """Of a client that asks for nothing but one key."""
    taken = []
    with redis.Redis(port=port) as client:
        until = time.perf_counter() + SECONDS
        while (begun := time.perf_counter()) < until:
            client.incr(key)
            taken.append(time.perf_counter() - begun)
    return sorted(taken)[len(taken) * 99 // 100] * 1000


@pytest.mark.slow
@pytest.mark.alone
def test_others_have_their_turn() -> None:
    """Two clients that hammer keys of all shards: a third one, in the last shard, waits at most a few times as long as beside two ordinary ones."""
    with running_instance(workers=SHARDS, resp="127.0.0.1:0") as instance:
        found = []
        for _ in range(TRIES):
            # The machine may have other things to do, so in turns.
            measured = []
            for work in (write_in_one, write_in_all):
                with transfers.bank(instance, 1) as bank:
                    for _ in range(2):
                        bank.employ(work, instance.resp_port)
                    wait_until(lambda bank=bank, work=work: bank.counted(work)[DONE] > 50, 30, "both write")
                    measured.append(p99_ms(instance.resp_port, f"{{{KEYS[-1]}}}"))
            found.append(measured)
            if measured[1] < TIMES_MAX * measured[0]:
                break
        print("p99 in ms, beside ordinary ones and beside those:", found)
        assert found[-1][1] < TIMES_MAX * found[-1][0], found
