"""Elements that are moved between keys of different shards are never missing, and never there twice: for nobody, whoever is killed."""

import os
import random
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import redis

from tests.chaos import transfers
from tests.chaos.fail_points import OF_TRANSACTIONS, FailPoints
from tests.chaos.moves import fill, look, look_by_resp, move_elements, move_here
from tests.chaos.transfers import DONE, FAILED, UNKNOWN, WRONG, Bank
from tests.support.instance import RunningInstance, running_instance, wait_until
from tests.support.seeds import run_seed
from tests.support.tiers import scaled

SHARDS = 3
SECONDS = float(os.environ.get("CHAOS_S", scaled(3, 600)))
OPTIONS: dict[str, Any] = {"workers": SHARDS, "memory": "96MB", "policy": "noeviction", "resp": "127.0.0.1:0"}
MOVERS = (move_elements, move_here)
READERS = (look_by_resp, look)


@pytest.fixture
def points(tmp_path: Path) -> FailPoints:
    return FailPoints(tmp_path, OF_TRANSACTIONS)


@pytest.fixture
def bank(points: FailPoints) -> Iterator[Bank]:
    """Everybody at work."""
    environment = {"PYTHONPATH": os.pathsep.join(filter(None, (str(points.folder), os.environ.get("PYTHONPATH"))))}
    with running_instance(**OPTIONS, environment=environment) as instance, redis.Redis(port=instance.resp_port) as client:
        fill(client)
        seed = run_seed()
        print(f"seed {seed}")
        with transfers.bank(instance, seed) as found:
            for work in (move_elements, move_elements, look_by_resp):
                found.employ(work, instance.resp_port)
            for work in (move_here, look):
                found.employ(work, instance.url)
            yield found


def attack(bank: Bank, seconds: float, strike: Callable[[RunningInstance], object], is_enough: Callable[[], bool] = lambda: True) -> None:
    """Strike again and again; then the reckoning."""
    wait_until(lambda: all(bank.counted(work)[DONE] > 20 for work in (*MOVERS, *READERS)), 60, "everybody works")
    until = time.monotonic() + seconds
    while time.monotonic() < until or not is_enough():
        assert time.monotonic() < until + 60
        strike(bank.instance)
    before = bank.counted(*MOVERS)[DONE]
    wait_until(lambda: bank.counted(*MOVERS)[DONE] > before + 20, 30, "moves go on")
    readers = bank.counted(*READERS)[DONE]
    wait_until(lambda: bank.counted(*READERS)[DONE] > readers + 4, 30, "so do readers")
    bank.close()
    moved, read = bank.counted(*MOVERS), bank.counted(*READERS)
    print("moves", moved, "looks", read)
    assert read[WRONG] == 0
    assert moved[FAILED] == read[FAILED] == 0, "told something else than OUTCOMEUNKNOWN"
    assert moved[UNKNOWN] < moved[DONE]


@pytest.mark.slow
def test_moves(bank: Bank) -> None:
    attack(bank, scaled(1, 3), lambda instance: time.sleep(0.1))
    assert bank.counted(*MOVERS)[UNKNOWN] == 0


def end_in_the_middle(bank: Bank, points: FailPoints, seconds: float) -> None:
    chance = random.Random(run_seed())
    attack(bank, seconds, lambda instance: points.strike(instance, chance.randrange(SHARDS), 2), lambda: points.died_at().total() > 0)
    print(dict(points.died_at()))


@pytest.mark.slow
@pytest.mark.timeout(SECONDS + 300)
def test_workers_that_end_in_the_middle(bank: Bank, points: FailPoints) -> None:
    """Both of who carries a command out for others, and of the others."""
    end_in_the_middle(bank, points, SECONDS)
