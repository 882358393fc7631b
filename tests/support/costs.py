"""The CPU seconds of each test file. `tests/costs.txt` stores them, and the costliest files start first.

With TESTS_COSTS=FILE, a run adds its own figures to that file. They are the whole machine's, because the
children of a killed server are charged to nobody. So measure with one pytest process on an idle machine.
"""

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
    user, nice, system, _idle, _iowait, irq, softirq = map(int, Path("/proc/stat").read_text().split()[1:8])
    return (user + nice + system + irq + softirq) / os.sysconf("SC_CLK_TCK")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item):
    if not _output:
        return (yield)
    before = _cpu_seconds()
    try:
        return (yield)
    finally:
        _measured[_file(item)] += _cpu_seconds() - before


def pytest_sessionfinish() -> None:
    if not _output:
        return
    with open(_output, "a+") as output:
        output.seek(0)
        costs = _parse(output.read()) + _measured
        output.truncate(0)
        output.writelines(f"{seconds:.1f} {file}\n" for file, seconds in costs.most_common())
