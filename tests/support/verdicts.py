"""A pytest plugin for the end of a run: what was skipped, what has failed, and whether it may run once more.

Only timeouts are retried. The timing that showed a wrong result or a leak may never come again.
"""

import re
from collections import Counter
from pathlib import Path

import pytest

from tests.support.timeouts import has_only_timeouts

_ROUNDS = re.compile(r"/(chaos|lifecycles|model|soak)/|rounds|random")
"""In these tests even a timeout is a finding."""
RETRIES_MAX = 3
"""More failures than this are no accident."""


def pytest_addoption(parser):
    parser.addoption("--failed-list", type=Path, help="append the failed tests to this file")
    parser.addoption("--retry-list", type=Path, help="list the failed tests here, if all may be retried")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item, call):
    report = yield
    if report.failed and call.excinfo:
        report.may_retry = has_only_timeouts(call.excinfo.value) and not _ROUNDS.search(item.nodeid)
    return report


def _lines(names):
    return "".join(f"{name}\n" for name in dict.fromkeys(names))


def _to_repeat(report):
    """A leak is reported for the last test of a module, although any of its tests may be the cause."""
    return report.nodeid.partition("::")[0] if report.when == "teardown" else report.nodeid


def pytest_terminal_summary(terminalreporter, config):
    if hasattr(config, "workerinput"):
        # A process of pytest-xdist knows only its own failures.
        return
    stats = terminalreporter.stats
    if reasons := Counter(one.longrepr[2].removeprefix("Skipped: ") for one in stats.get("skipped", ())):
        terminalreporter.section("skipped")
        for reason, count in reasons.most_common():
            terminalreporter.line(f"{count:5}  {reason}")
    failed = stats.get("failed", []) + stats.get("error", [])
    if path := config.getoption("--failed-list"):
        with path.open("a") as file:
            file.write(_lines(map(_to_repeat, failed)))
    functions = {one.nodeid.partition("[")[0] for one in failed}
    may_retry = 0 < len(functions) <= RETRIES_MAX and all(getattr(one, "may_retry", False) for one in failed)
    # After `-x`, a successful retry would pass a run in which most tests have not started.
    if may_retry and not config.getoption("maxfail") and (path := config.getoption("--retry-list")):
        path.write_text(_lines(one.nodeid for one in failed))
