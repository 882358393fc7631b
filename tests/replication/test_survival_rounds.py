"""Which copy survives outside a cluster, on real processes (docs/internals/fault-rounds.md)."""

import json
import os
import random

import pytest

from tests.metrics.test_endpoint import scrape
from tests.replication.survival import FAULTS, eventually, status, three_instances
from tests.support.seeds import run_seed
from tests.support.words import in_process

ROUNDS_PER_SEED = 20
ROUNDS = int(os.environ.get("SURVIVAL_ROUNDS", 200))
FIRST_SEED = int(os.environ.get("SURVIVAL_SEED", run_seed()))
FIXED = ["promotion", "reboot_of_all", "switchover", "reboot", "rival_promotions"]


def random_rounds():
    """Each seed has every fault at least once."""
    for seed, done in enumerate(range(0, ROUNDS, ROUNDS_PER_SEED), FIRST_SEED):
        pick = random.Random(seed)
        names = FAULTS + pick.choices(FAULTS, k=ROUNDS_PER_SEED - len(FAULTS))
        names = pick.sample(names, len(names))[: ROUNDS - done]
        yield pytest.param(seed, names, id=f"seed{seed}", marks=pytest.mark.long)


@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.parametrize(("seed", "names"), [pytest.param(1, FIXED, id="fixed"), *random_rounds()])
def test_writes_survive_and_conflicts_show(seed, names, capsys):
    def conflict_shows():
        name, other = trio.primary.name, trio.rival.tcp
        # The rival's replica joins the conflict after a few announcements.
        strays = {node.tcp for node in trio.nodes if status(node)["upstream"] == other}
        shown = [one["instance"] for one in status(trio.primary)["conflicts"]]
        assert set(shown) - strays == {other}
        assert f"CONFLICT with {other}" in in_process(capsys, "status", name).stdout.decode()
        done = in_process(capsys, "doctor", name, "--json")
        failed = [one["finding"] for one in json.loads(done.stdout)["checks"] if one["level"] == "fail"]
        assert done.returncode == 1 and f"in conflict with {', '.join(shown)}" in failed
        assert [*scrape(trio.primary).get("shmcache_replication_conflicts", {}).values()] == [len(shown)]

    with three_instances(seed, **{"metrics": "0"} if names is FIXED else {}) as trio:
        for name in names:
            trio.strike(name)
            trio.judge()
            if trio.rival and names is FIXED:
                eventually(conflict_shows)
            trio.repair()
    print(f"SURVIVAL_SEED={seed}", dict(trio.counts))
