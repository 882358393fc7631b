"""Transactions over several shards, and `kill -9` of whoever takes part: nothing is ever half done."""

import os
import random
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import shmcache
from tests.chaos import transfers
from tests.chaos.fail_points import OF_TRANSACTIONS, FailPoints
from tests.chaos.transfers import (
    ACCOUNTS,
    DONE,
    TOTAL,
    UNKNOWN,
    WRONG,
    Bank,
    add_up,
    add_up_by_resp,
    move,
    move_by_resp,
    move_watched,
)
from tests.support.instance import RunningInstance, running_instance, wait_until
from tests.support.seeds import run_seed
from tests.support.tiers import scaled

SHARDS = scaled(3, 16)
SECONDS = float(os.environ.get("CHAOS_S", scaled(2, 600)))
OPTIONS: dict[str, Any] = {"workers": SHARDS, "memory": f"{32 * SHARDS}MB", "policy": "noeviction", "resp": "127.0.0.1:0"}
POINTS = (*OF_TRANSACTIONS, "GroupHalfApplied", "Applied")


@pytest.fixture
def instance() -> Iterator[RunningInstance]:
    with running_instance(**OPTIONS) as running:
        yield running


@pytest.fixture
def bank(instance: RunningInstance) -> Iterator[Bank]:
    seed = run_seed()
    print(f"seed {seed}")
    with transfers.bank(instance, seed) as found:
        yield found


def total(instance: RunningInstance) -> int:
    with shmcache.connect(instance.url) as cache:
        return sum(map(int, cache.mget(ACCOUNTS)))


def attack(bank: Bank, seconds: float, pause_s: float, strike: Callable[[], object], is_enough: Callable[[], bool] = lambda: True) -> None:
    """Strike again and again, for that long and until it is enough; then the reckoning."""
    movers, readers = (move, move_watched, move_by_resp), (add_up, add_up_by_resp)
    wait_until(lambda: bank.counted(*movers)[DONE] > 20 and bank.counted(*readers)[DONE] > 20, 60, "everybody works")
    until, chance = time.monotonic() + seconds, random.Random(f"pauses {run_seed()}")
    while time.monotonic() < until or not is_enough():
        assert time.monotonic() < until + 60
        time.sleep(chance.random() * pause_s * 2)
        strike()
    before = bank.counted(*movers)[DONE]
    wait_until(lambda: bank.counted(*movers)[DONE] > before + 20, 30, "transactions go on")
    bank.close()
    print("movers", bank.counted(*movers), "readers", bank.counted(*readers), "kills", bank.kills)
    assert total(bank.instance) == TOTAL
    assert bank.counted(*readers)[WRONG] == 0


def kill_clients(bank: Bank, seconds: float) -> None:
    for _ in range(2):
        bank.employ(move, bank.instance.url)
    bank.employ(move_watched, bank.instance.url)
    bank.employ(move_by_resp, bank.instance.resp_port)
    bank.employ(add_up, bank.instance.url)
    bank.employ(add_up_by_resp, bank.instance.resp_port)
    attack(bank, seconds, 0.3, bank.kill_one)


def kill_workers(bank: Bank, seconds: float) -> None:
    instance, chance = bank.instance, random.Random(run_seed())
    for work in (move, move, move_watched, add_up):
        bank.employ(work, instance.url)

    def strike() -> None:
        shard = chance.randrange(SHARDS)
        instance.wait_healed(shard, instance.kill_worker(shard), 20)
        bank.kills += 1

    attack(bank, seconds, 0.3, strike, lambda: bank.kills > 2)
    # Whoever was not told the end is rare: most find out.
    done, unknown = bank.counted(move, move_watched)[DONE : UNKNOWN + 1]
    assert unknown <= bank.kills * 3 < done


def end_at_fail_points(bank: Bank, points: FailPoints, seconds: float) -> None:
    for work in (move, move, move_watched, add_up):
        bank.employ(work, bank.instance.url)
    bank.employ(move_by_resp, bank.instance.resp_port)
    chance = random.Random(run_seed())
    attack(bank, seconds, 0.05, lambda: points.strike(bank.instance, chance.randrange(SHARDS), 2), lambda: points.died_at().total() > 1)
    print(dict(points.died_at()))


def in_the_middle(folder: Path, seconds: float) -> None:
    points = FailPoints(folder, POINTS)
    environment = {"PYTHONPATH": os.pathsep.join(filter(None, (str(folder), os.environ.get("PYTHONPATH"))))}
    with running_instance(**OPTIONS, environment=environment) as instance, transfers.bank(instance, 1) as found:
        end_at_fail_points(found, points, seconds)


def kill_gateways(bank: Bank, seconds: float) -> None:
    instance = bank.instance
    for work in (move_by_resp, move_by_resp, add_up_by_resp):
        bank.employ(work, instance.resp_port)
    bank.employ(add_up, instance.url)

    def strike() -> None:
        os.kill(wait_until(lambda: instance.child_pid("gateway"), 20), 9)
        bank.kills += 1

    attack(bank, seconds, 0.5, strike, lambda: bank.kills > 2)


@pytest.mark.slow
@pytest.mark.timeout(SECONDS + 300)
def test_killed_clients(bank: Bank) -> None:
    """Clients die in the middle of transactions: sums are right at each moment, for whoever reads in a transaction, and at the end."""
    kill_clients(bank, SECONDS)


@pytest.mark.slow
@pytest.mark.timeout(SECONDS + 300)
def test_killed_workers(bank: Bank) -> None:
    """So do workers: what a worker had prepared outlives it."""
    kill_workers(bank, SECONDS)


@pytest.mark.slow
@pytest.mark.timeout(SECONDS + 300)
def test_workers_that_end_in_the_middle(tmp_path: Path) -> None:
    """Workers end where it matters: prepared, with a part of the decision noted, decided and not yet done."""
    in_the_middle(tmp_path, SECONDS)


@pytest.mark.slow
@pytest.mark.timeout(SECONDS + 300)
def test_killed_gateways(bank: Bank) -> None:
    """So do gateways."""
    kill_gateways(bank, SECONDS)
