"""`shmcache bench scaling` covers every command, judges costs by those of Redis, and finds growth."""

import pytest
import typer

from shmcache._engine import COMMANDS, OTHERS
from shmcache.cli.bench.commands import scaling_rows
from shmcache.cli.bench.commands.scaling import chosen_cases
from shmcache.cli.bench.commands.scaling_cases import CASES, Case
from shmcache.cli.bench.commands.scaling_commands import COMMAND_CASES, WITHOUT_CASE
from shmcache.cli.bench.commands.scaling_rows import RATIO_MAX, Cost, misses, run
from shmcache.cli.bench.commands.scaling_states import GROUPS
from shmcache.cli.bench.common import contest
from shmcache.cli.bench.common.launcher import PeerMissing
from shmcache.protocol.subcommands import ABSENT
from tests.support.programs import program_or_skip

ELEMENTS = 3000
"""With much fewer, the fixed cost of a request would hide quadratic work."""
POLICY = ["allkeys-density"]


@pytest.fixture
def without_redis(monkeypatch):
    def missing(*_, **__):
        raise PeerMissing("redis-server is not installed")

    monkeypatch.setattr(contest, "redis_server", missing)


def test_every_command_has_a_case_or_a_reason():
    names = {spec.name for spec in (*COMMANDS, *OTHERS) if spec.summary != ABSENT}
    commands = [command for case in COMMAND_CASES.values() for command in case.commands(10)]
    measured = names & {" ".join(command[:words]) for command in commands for words in (1, 2)}
    excused = {name for listed in WITHOUT_CASE.values() for name in listed.split(", ")}
    assert not {name for name in names - measured - excused if name.split()[0] not in excused}
    assert excused <= names - measured, "a reason is outdated"


@pytest.mark.parametrize(
    ("ours", "redis", "expected"),
    [
        (Cost(200, 1_400), Cost(40, 42), ["growth"]),
        (Cost(200, 1_400), Cost(40, 120), ["growth"]),
        (Cost(60, 240), Cost(40, 42), []),
        (Cost(900, 9_000), Cost(100, 900), []),
        (Cost(90, 9_000), Cost(100, 900), ["growth"]),
        (Cost(50_000, 50_000), Cost(1_200, 1_200), ["time"]),
        (Cost(5_000, 50_000), Cost(1_200, 12_000), []),
        (Cost(5_000, 50_000), None, []),
        (Cost(500, 50_000), None, ["growth"]),
    ],
)
def test_a_cost_is_judged_by_that_of_redis(ours, redis, expected):
    assert misses(ours, redis) == expected


def test_rows_are_chosen_by_group_and_command():
    assert chosen_cases("") == {title: list(group.cases) for title, group in GROUPS.items()}
    assert chosen_cases("MSET-full,keys:DBSIZE,MSET-full") == {
        "arguments": ["MSET-full"],
        "keys": ["DBSIZE", "SELECT 2; DBSIZE; RANDOMKEY"],
    }
    with pytest.raises(typer.BadParameter, match="unknown row 'pending:GET'"):
        chosen_cases("pending:GET")


def superlinear(names):
    *rows, _absent = run(ELEMENTS, [2], POLICY, {"arguments": names})
    assert {row.work for row in rows} == set(names)
    return {row.work: row.note for row in rows if row.value > RATIO_MAX and "missed" in row.note}


@pytest.mark.slow
@pytest.mark.usefixtures("without_redis")
def test_no_command_is_quadratic_in_its_arguments(monkeypatch):
    monkeypatch.setattr(scaling_rows, "_DRAIN_S", 0.001)
    suspects = superlinear([name for name, case in CASES.items() if not case.is_full] + ["MSET-full"])
    # CPU time varies with the load on shared caches. A quadratic command exceeds the limit both times.
    assert not suspects or superlinear(list(suspects)) == {}


@pytest.mark.slow
@pytest.mark.usefixtures("without_redis")
def test_quadratic_work_is_detected(monkeypatch):
    script = "for _ = 1, ARGV[1] do for _ = 1, ARGV[1] do end end"
    monkeypatch.setitem(CASES, "quadratic", Case((), lambda count: [("EVAL", script, 1, "a", count)]))
    assert "quadratic" in superlinear(["quadratic"])


@pytest.mark.slow
@pytest.mark.usefixtures("without_redis")
def test_every_case_runs_without_an_error(monkeypatch):
    monkeypatch.setattr(scaling_rows, "_SAMPLES_MIN", 1)
    monkeypatch.setattr(scaling_rows, "_SAMPLES_MAX", 1)
    monkeypatch.setattr(scaling_rows, "_SETTLES_MAX", 0)
    chosen = chosen_cases("connections,elements:XLEN,others:XLEN,keys:XLEN,pending:XLEN,consumers:XLEN")
    *rows, _absent = run(1000, [2], POLICY, chosen)
    assert len(rows) == len(COMMAND_CASES) + 5


@pytest.mark.slow
def test_growth_that_redis_does_not_have_is_detected(monkeypatch):
    program_or_skip("redis-server")
    script = "for _ = 1, redis.call('LLEN', 'list') * 10000 do end"
    case = Case((), lambda _: [("EVAL", script, 1, "list")], in_redis=lambda _: [("LLEN", "list")])
    monkeypatch.setitem(GROUPS["elements"].cases, "linear", case)
    [row] = run(1000, [1], POLICY, {"elements": ["linear"]})
    assert row.note.startswith("missed growth")
