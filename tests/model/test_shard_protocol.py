"""The protocol between shards keeps its promises in every interleaving, and needs each of its rules."""

from dataclasses import replace

import pytest

from tests.model.shard_protocol import Command, Rule, Scenario, Violation, explore, gets, mget
from tests.support.tiers import scaled

MULTI, MSET, SET = Command((0, 1)), Command((1, 0), at_once=True), Command((1,))
WIDE, UPPER = Command((0, 1, 2)), Command((1, 2), at_once=True)
READ = Command((0, 1, 2), only_reads=(0, 1, 2))
ROUND = MSET._replace(units=(2, 3))
REFUSED = ROUND._replace(refusing=1)
DOWNWARD = MULTI._replace(undeclared=(0,))

QUICK = {
    "a round": Scenario((ROUND, MULTI, SET), 1),
    "a round that is refused": Scenario((REFUSED, MSET, SET), 1),
    "two transactions and a write": Scenario((MULTI, MSET, SET), 2),
    "three shards": Scenario((WIDE,), 1),
    "two coordinators": Scenario((WIDE, UPPER, SET)),
    "a decider without writes": Scenario((Command((0, 1), only_reads=(0,)), SET), 2),
    "a lost claim, or a kill while waiting for one": Scenario((MSET, DOWNWARD), 1),
    "an older worker": Scenario((WIDE, UPPER), older=(1,)),
    "a reader of both keys": Scenario((MSET,), 2, mget(0, 1)),
}
LONG = {
    "a script with a lower key, and MGET": Scenario((MSET, DOWNWARD), 2, mget(0, 1)),
    "an older worker": Scenario((WIDE, UPPER), 2, older=(1,)),
    "a round and MGET": Scenario((ROUND, MULTI, SET), 2, mget(0, 1)),
    "a refused round and another coordinator": Scenario((WIDE._replace(at_once=True, units=(2, 3), refusing=2), MULTI, WIDE, UPPER), 1),
    "two shards and MGET": Scenario((MULTI, MSET, SET), 2, mget(0, 1)),
    "two shards and GETs": Scenario((MULTI, MSET, SET), 2, gets(1, 0, 1)),
    "two coordinators": Scenario((WIDE, UPPER, SET), 2),
    "two coordinators and MGET": Scenario((WIDE._replace(at_once=True), UPPER), 1, mget(2, 0, 1)),
    "a decider without writes": Scenario((WIDE._replace(only_reads=(0,)),), 2, gets(1, 2)),
    "a shard that is only read": Scenario((WIDE._replace(only_reads=(1,)), UPPER), 2),
}
SCENARIOS = QUICK | scaled({}, {f"{name}, larger": one for name, one in LONG.items()})
NEEDED = {
    Rule.ANNOUNCE_BEFORE_PREPARE: (Scenario((MULTI,), 1), "is lost"),
    Rule.INTENTS_AT_PREPARE: (Scenario((MULTI,), 1, gets(0, 1)), "sees half"),
    Rule.INTENTS_BEFORE_DECISION: (Scenario((MULTI,), 1, gets(1, 0)), "sees half"),
    Rule.ASCENDING_ORDER: (Scenario((MULTI, MSET), older=(0, 1)), "deadlock"),
    Rule.CLAIM_BEFORE_FAN_OUT: (Scenario((MSET, DOWNWARD)), "deadlock"),
    Rule.SUCCESSOR_CLEARS_CLAIM: (Scenario((MSET, DOWNWARD), 1), "deadlock"),
    Rule.NO_FAN_OUT_BESIDE_OLDER_WORKERS: (Scenario((WIDE, UPPER), older=(1,)), "deadlock"),
    Rule.SUCCESSOR_TAKES_DECISIONS_BACK: (Scenario((MULTI,), 1), "neither whole nor absent"),
    Rule.ORPHAN_SERVES_NOBODY: (Scenario((MULTI, SET), 1), "is lost"),
    Rule.LIVING_DECIDER_IS_AWAITED: (Scenario((MULTI,), 1), "is lost|neither whole nor absent"),
    Rule.HEAD_OF_DEAD_DECIDER_COUNTS: (Scenario((MULTI,), 1), "neither whole nor absent"),
    Rule.READ_SHARDS_ARE_CONFIRMED: (Scenario((READ, UPPER), 1, older=(1,)), "sees half"),
    Rule.RESULTS_BEFORE_DECISION: (Scenario((REFUSED, MSET, SET)), "is lost"),
    Rule.DECIDED_ROUND_IS_NOT_RERUN: (Scenario((ROUND, MSET, SET), 1), "twice"),
    Rule.INTENTS_UNTIL_LINKED: (Scenario((MSET,), 0, gets(1, 0)), "sees half"),
}


@pytest.mark.slow_after_first
@pytest.mark.timeout(scaled(180, 3600))
@pytest.mark.parametrize("name", SCENARIOS)
def test_invariants_hold(name: str) -> None:
    """Transactions are whole or absent, acknowledged writes stay, no reader sees half, and nothing deadlocks."""
    print(f"{name}: {explore(SCENARIOS[name])} states")


@pytest.mark.slow_after_first
@pytest.mark.parametrize("rule", Rule)
def test_rule_is_needed(rule: Rule) -> None:
    """A scenario that passes with the rule fails without it."""
    scenario, violation = NEEDED[rule]
    explore(scenario)
    with pytest.raises(Violation, match=violation):
        explore(replace(scenario, without=rule))
