"""The CPU seconds of each test file. `tests/costs.txt` stores them, and the costliest files start first.

With TESTS_COSTS=FILE, a run adds its own figures to that file. They include all reaped processes.
"""

import fcntl
import os
from collections import Counter
from pathlib import Path

import pytest

_STORED = Path(__file__).parents[1] / "costs.txt"
_FIRST_FILES = 20
_measured: Counter[str] = Counter()
# A test that runs pytest itself is already charged for that.
_output = None if "PYTEST_CURRENT_TEST" in os.environ else os.environ.get("TESTS_COSTS")


def _parse(text: str) -> Counter[str]:
    return Counter({file: float(seconds) for seconds, file in map(str.split, text.splitlines())})


def _file(item: pytest.Item) -> str:
    return item.nodeid.partition("::")[0]


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """No process should be left with a long file at the end."""
    first = dict(_parse(_STORED.read_text()).most_common(_FIRST_FILES))
    items.sort(key=lambda item: -first.get(_file(item), 0))


def _cpu_seconds() -> float:
    return sum(os.times()[:4])


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item):
    before = _cpu_seconds()
    try:
        return (yield)
    finally:
        _measured[_file(item)] += _cpu_seconds() - before


def pytest_sessionfinish() -> None:
    if not _output:
        return
    with open(_output, "a+") as output:
        fcntl.flock(output, fcntl.LOCK_EX)
        output.seek(0)
        costs = _parse(output.read()) + _measured
        output.truncate(0)
        output.writelines(f"{seconds:.1f} {file}\n" for file, seconds in costs.most_common())
