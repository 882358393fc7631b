"""Under random faults, no replica outside a full sync shows a part of a cross-shard transaction."""

import pytest

from shmcache.protocol.shm.replication import Completeness
from shmcache.replication.receiving.together import Together
from tests.cluster.test_roles import rewrite
from tests.simulation import operators
from tests.simulation.data import TAGS, run, shard_of
from tests.simulation.instance import Instance
from tests.simulation.network import Violation
from tests.support.tiers import scaled

FAULTS = ("pause", "relay", "worker", "slow_workers", "overrun", "cut")


class Coordinating(Instance):
    """Simulated workers have no channels to each other, so one step executes all parts of a transaction."""

    def call_worker(self, shard, name, arguments):
        if name == "together":
            for own, records in arguments["parts"]:
                self.owner(own).apply(records)
            self.world.logged["transaction applied"] += 1
            result = {"effective": 0}
        else:
            result = super().call_worker(shard, name, arguments)
        if self.region.completeness() is Completeness.COMPLETE and len(found := self.numbers()) > 1:
            raise Violation(f"{self.world.t} ms: {self.name} shows the transactions {found} at once")
        return result

    def numbers(self):
        return {run(self, tag, [("GET", "span")])[0] for tag in TAGS}

    def write_span(self):
        shards = sorted({shard_of(self, tag) for tag in TAGS})
        stamp = max(self.unix_ms << 16, *(owner.last_stamp for owner in self.owners)) + 2048
        for shard in shards:
            (owner := self.owner(shard)).begin_group()
            for tag in (tag for tag in TAGS if shard_of(self, tag) == shard):
                owner.command("SET", f"{{{tag}}}span", stamp)
            owner.prepare_group(stamp, 0, *((stamp, shards) if len(shards) > 1 else ()))
            owner.commit_prepared()
        self.is_rung = True


class World(operators.World):
    def start(self, name, life, upstream):
        node = self.nodes[name] = Coordinating(self, name, life, self.t, upstream and self.nodes["a"].address)
        for owner in node.owners:
            owner.configure(replica=bool(upstream))

    def step(self):
        super().step()
        if self.writes and self.nodes["a"].is_writable and self.random.random() < 0.3:
            self.nodes["a"].write_span()


def history(seed):
    world = World(seed, FAULTS)
    world.run(3_000)
    world.repair()
    return world.logged["transaction applied"]


@pytest.mark.slow_after_first
@pytest.mark.parametrize("seed", range(scaled(3, 500)))
def test_replicas_apply_whole_transactions(seed):
    # With a few later seeds, each replica has one shard and no fault repeats a frame.
    assert history(seed) or seed > 2


@pytest.mark.slow
def test_a_part_that_does_not_wait_is_found(monkeypatch):
    rewrite(monkeypatch, Together, "passes", "frame.is_marked or ", "")
    with pytest.raises(Violation, match="at once"):
        for seed in range(50):
            history(seed)
