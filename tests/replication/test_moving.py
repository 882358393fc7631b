"""Elements that clients move between shards of a primary: whenever it dies, the replica that takes its place has each of them once."""

import contextlib
import os
import random
import signal
import time

import pytest

import shmcache
from cli.replication import relay_call
from tests.persistence.test_moving import kill_everything
from tests.replication.pairs import pair, relay_pid, wait_caught_up
from tests.support.movers import Movers
from tests.support.signals import suspend
from tests.support.tiers import scaled

STOPS = scaled(20, 40)
_SETTLED_S = 0.05
"""What a relay has sent is applied by then."""


def check_settled(movers: Movers, client: shmcache.Client) -> None:
    """The check takes several reads, and a slow replica may still apply records between them.

    Repeating it hides no partial move: the missing part cannot arrive while the primary's relay is stopped.
    """
    until = time.monotonic() + 10
    while True:
        time.sleep(_SETTLED_S)
        try:
            return movers.check(client, has_acknowledged=False)
        except AssertionError:
            if time.monotonic() > until:
                raise


@pytest.mark.slow
@pytest.mark.parametrize("options", [{}, {"compress": True}], ids=["plain", "compressed"])
def test_at_no_moment_could_a_part_of_it_be_promoted(options: dict[str, bool]) -> None:
    """The primary's relay stands still somewhere: what the replica has then is what it would be promoted with. In the end it is."""
    chance = random.Random(1)
    with pair({"workers": 3, "policy": "noeviction"} | options, {"workers": 3}) as (one, two):
        with Movers(one.url) as movers, shmcache.connect(two.url, timeout=20) as client:
            wait_caught_up(two)
            relay = relay_pid(one)
            for _ in range(STOPS):
                time.sleep(chance.uniform(0.0, 0.02))
                suspend(relay)
                try:
                    check_settled(movers, client)
                finally:
                    os.kill(relay, signal.SIGCONT)
            assert movers.moves > STOPS
            with contextlib.suppress(ProcessLookupError):
                os.kill(one.worker_pid(1), signal.SIGKILL)
            kill_everything(one, chance)
        relay_call(two.name, "promote")
        with shmcache.connect(two.url, timeout=20) as client:
            movers.check(client, has_acknowledged=False)
            client.lmove("list0", "list1")
