"""Every write is atomic, for every reader. `python -m tests.atomicity.oracle` is the long form."""

import pytest

from shmcache import _engine
from tests.atomicity import disk, oracle
from tests.atomicity.clients import words
from tests.atomicity.judge import Tally
from tests.atomicity.workloads import WORKLOADS
from tests.support.instance import CheckFailed
from tests.support.tiers import scaled

ONE_KEY_OR_ELEMENT = """
APPEND BITFIELD BITOP BLPOP BRPOP BZPOPMAX BZPOPMIN DECR DECRBY DELEX DELIFEQ FILL GETDEL GETEX GETSET HINCRBY
HINCRBYFLOAT HSETNX INCR INCRBY INCRBYFLOAT INCREX LEASE LEAVE LINSERT LSET PERSIST PFADD PFMERGE PSETEX
PEERDEL SETBIT SETEX SETNX SETRANGE UNLEASE XSETID ZINCRBY
"""
"""Commands that write one string, one element or one key's metadata."""
SHORT = "^(HSET|SREM|XTRIM|MSET-few|MULTI|EVAL|FLUSHALL|SWAPDB|FUNCTION|SET|COPY-.*)$"


def test_every_command_that_changes_several_entries_has_a_workload():
    writes = {spec.name for spec in _engine.COMMANDS if "write" in spec.flags}
    # A command in a transaction takes another path, so only a step of its own counts.
    steps = [step for workload in WORKLOADS for step in workload.steps if ";" not in step]
    assert writes - {words(step)[0] for step in steps} == set(ONE_KEY_OR_ELEMENT.split())
    assert len({workload.name for workload in WORKLOADS}) == len(WORKLOADS)


@pytest.mark.slow
@pytest.mark.timeout(scaled(300, 3600))
def test_readers_see_only_states_between_commands():
    tally = Tally()
    short = {"workers": [(3, 2, 1)], "pattern": SHORT, "kills": 4, "syncs": 2, "copies": 1}
    long = {
        "workers": oracle.WORKERS.values(),
        "observations": 10**6,
        "kills": 500,
        "syncs": 100,
        "copies": 60,
    }
    oracle.run(tally, **scaled(short, long))
    if tally.findings:
        raise CheckFailed(str(tally))
    live = [f"{way} pipeline" for way in ("port", "shm", "tcp")]
    live += [f"{node} {way}" for node in ("primary", "replica", "second replica") for way in ("port", "shm")]
    assert not [name for name in (*live, *disk.OBSERVERS) if not tally.observations[name]]


@pytest.mark.slow
def test_readers_at_peers_see_only_such_states_of_one_key():
    tally = Tally()
    oracle.run(tally, [(1, 2, 1)], "^(SREM|XTRIM)$", has_peers=True, kills=1, syncs=1)
    if tally.findings:
        raise CheckFailed(str(tally))
    assert tally.observations["replica shm"]
