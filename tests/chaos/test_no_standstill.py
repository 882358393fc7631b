"""Random commands, transactions and scripts over all shards, and `kill -9` of workers: nobody waits for ever, and nobody is told more than that an outcome is not known."""

import os
import random
import time
from typing import Any, Final

import pytest

from tests.chaos import transfers
from tests.chaos.transfers import DONE, FAILED, UNKNOWN, WRONG
from tests.support.instance import running_instance, wait_until
from tests.support.seeds import run_seed
from tests.support.stories import Client, story
from tests.support.tiers import scaled

SHARDS: Final = scaled(4, 16)
CLIENTS: Final = 4
SECONDS: Final = float(os.environ.get("CHAOS_S", scaled(5, 600)))
LOST: Final = ("-UNAVAILABLE", "-TIMEOUT", "-WIDER", "-MOVED", "-ERR internal", "-ERR another shard")


def tell(port: int, counts: Any, seed: int) -> None:
    """For ever. A reply that does not come within the socket's time is an error."""
    pick = random.Random(seed)
    client = Client(port)
    while True:
        for how, _, commands in story(pick, 10):
            if how == "waits":
                # It would wait for others.
                commands = commands[1:]
            try:
                replies = client.ask(*commands)
            except OSError as error:
                print(f"{commands}: {error!r}", flush=True)
                counts[WRONG] += 1
                client = Client(port)
                continue
            for words, reply in zip(commands, replies, strict=True):
                text = str(reply)
                if any(code in text for code in LOST):
                    print(f"{words}: {text}", flush=True)
                    counts[FAILED] += 1
                counts[UNKNOWN if "-OUTCOMEUNKNOWN" in text else DONE] += 1


def kill_workers(seconds: float) -> None:
    with running_instance(workers=SHARDS, resp="127.0.0.1:0", memory="96MB") as instance, transfers.bank(instance, run_seed()) as bank:
        for _ in range(CLIENTS):
            bank.employ(tell, instance.resp_port)
        wait_until(lambda: bank.counted(tell)[DONE] > 100, 60, "everybody works")
        until, chance = time.monotonic() + seconds, random.Random(run_seed())
        while time.monotonic() < until or bank.kills < 3:
            shard = chance.randrange(SHARDS)
            instance.wait_healed(shard, instance.kill_worker(shard), 20)
            before = bank.counted(tell)[DONE]
            wait_until(lambda before=before: bank.counted(tell)[DONE] > before + 100, 20, "it goes on")
            bank.kills += 1
        counted = bank.counted(tell)
        print(f"{bank.kills} kills, {counted}")
        assert counted[WRONG] == counted[FAILED] == 0


@pytest.mark.slow
@pytest.mark.timeout(SECONDS + 300)
def test_workers_are_killed() -> None:
    kill_workers(SECONDS)
