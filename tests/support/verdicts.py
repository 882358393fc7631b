"""A pytest plugin for the end of a run: what was skipped, and which failures may run once more.

A checker's violation is never retried, because the timing that showed it may never come again.
"""

import re
import subprocess
from collections import Counter
from fnmatch import fnmatch
from pathlib import Path

import pytest

from tests.support.instance import CheckFailed, WaitTimeout

_TIMEOUTS = (WaitTimeout, TimeoutError, subprocess.TimeoutExpired)
_ROUNDS = re.compile(r"/(chaos|lifecycles|model|soak)/|rounds|random")
"""In these tests even a timeout is a finding."""
_CHECKERS = re.findall(r"(?m)^[^#\n]+", (Path(__file__).parents[1] / "checkers.txt").read_text())
RETRIES_MAX = 3
"""More failures than this are no accident."""


def pytest_addoption(parser):
    parser.addoption("--retry-list", type=Path, help="list the failed tests here, if all may be retried")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item, call):
    report = yield
    error = call.excinfo and call.excinfo.value
    # A clean-up that times out must not hide the failure before it.
    chain = []
    while error is not None and error not in chain:
        chain.append(error)
        error = error.__context__
    is_timeout = bool(chain) and all(isinstance(one, _TIMEOUTS) for one in chain)
    report.may_retry = report.failed and not (
        _ROUNDS.search(item.nodeid)
        or any(isinstance(one, CheckFailed) for one in chain)
        or (not is_timeout and any(fnmatch(item.nodeid, pattern) for pattern in _CHECKERS))
    )
    return report


def pytest_terminal_summary(terminalreporter, config):
    if hasattr(config, "workerinput"):
        # A process of pytest-xdist knows only its own failures.
        return
    stats = terminalreporter.stats
    if reasons := Counter(one.longrepr[2].removeprefix("Skipped: ") for one in stats.get("skipped", ())):
        terminalreporter.section("skipped")
        for reason, count in reasons.most_common():
            terminalreporter.line(f"{count:5}  {reason}")
    failed, path = stats.get("failed", []) + stats.get("error", []), config.getoption("--retry-list")
    functions = {one.nodeid.partition("[")[0] for one in failed}
    if path and 0 < len(functions) <= RETRIES_MAX and all(getattr(one, "may_retry", False) for one in failed):
        path.write_text("".join(f"{name}\n" for name in dict.fromkeys(one.nodeid for one in failed)))
