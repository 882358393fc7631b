"""`shmcache bench scaling` runs every one of its commands, and none of them is quadratic."""

import pytest

from shmcache.cli.bench.commands.scaling_cases import CASES, Case
from shmcache.cli.bench.commands.scaling_rows import RATIO_MAX, run

ELEMENTS = 3000
"""With much fewer, the fixed cost of a request would hide quadratic work."""


def superlinear(names):
    rows = run(ELEMENTS, [2], ["allkeys-density"], names)
    assert [row.work for row in rows] == names
    assert all(row.value > 0 for row in rows)
    return {row.work: row.note for row in rows if row.value > RATIO_MAX}


@pytest.mark.slow
def test_every_row_is_measured():
    suspects = superlinear([name for name, case in CASES.items() if not case.is_full] + ["MSET-full"])
    # CPU time varies with the load on shared caches. A quadratic command exceeds the limit both times.
    assert not suspects or superlinear(list(suspects)) == {}


@pytest.mark.slow
def test_quadratic_work_is_detected(monkeypatch):
    script = "for _ = 1, ARGV[1] do for _ = 1, ARGV[1] do end end"
    monkeypatch.setitem(CASES, "quadratic", Case((), lambda count: [("EVAL", script, 1, "a", count)]))
    assert "quadratic" in superlinear(["quadratic"])
