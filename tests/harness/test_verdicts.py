"""The suite's own rules, in a small run of their own: retries, skips and leaks."""

import os
import subprocess
import sys

import pytest

HEADER = """
import subprocess, threading, pytest
from tests.support import leaks
from tests.support.instance import wait_until
from tests.support.programs import program_or_skip
leaks.END_S_MAX = 0
"""
TIMEOUT = "def test_late(): wait_until(lambda: False, 0)\n"

pytestmark = pytest.mark.slow


def run(directory, tests, *options, name="test_some.py", **variables):
    (directory / name).write_text(HEADER + tests)
    plugins = [f"-p{one}" for one in ("tests.support.verdicts", "tests.support.leaks", "xdist", "timeout")]
    variables = os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "TESTS_NO_SKIPS": ""} | variables
    lists = "--retry-list=retry", "--failed-list=failed"
    command = [sys.executable, "-m", "pytest", *plugins, *lists, *options]
    return subprocess.run(command, cwd=directory, env=variables, capture_output=True, text=True).stdout


def test_timeouts_may_be_retried(tmp_path):
    hangs = "@pytest.mark.timeout(0.1, func_only=True)\ndef test_hangs(): threading.Event().wait()"
    assert "2 failed" in run(tmp_path, TIMEOUT + hangs, "-n1")
    assert (tmp_path / "retry").read_text() == "test_some.py::test_late\ntest_some.py::test_hangs\n"


@pytest.mark.parametrize(
    ("name", "tests", "options"),
    [
        ("test_some.py", TIMEOUT + "def test_it(): assert 1 == 2", []),
        ("test_fault_rounds.py", TIMEOUT, []),
        ("test_some.py", TIMEOUT + "".join(TIMEOUT.replace("late", name) for name in "abc"), []),
        ("test_some.py", TIMEOUT + "def test_it(): pass", ["-x"]),
    ],
    ids=["comparison", "rounds", "many", "incomplete"],
)
def test_other_failures_are_final(tmp_path, name, tests, options):
    assert " failed in " in run(tmp_path, tests, *options, name=name)
    assert not (tmp_path / "retry").exists()
    assert (tmp_path / "failed").read_text().startswith(f"{name}::test_late\n")


def test_a_missing_program_is_named_and_fails_in_ci(tmp_path):
    tests = "def test_it(): program_or_skip('absent')"
    assert "1  needs absent: install" in run(tmp_path, tests)
    assert "1 failed" in run(tmp_path, tests, TESTS_NO_SKIPS="1")


def test_a_module_that_leaks_fails(tmp_path):
    tests = """
@pytest.fixture(scope="session")
def shared():
    threading.Thread(target=threading.Event().wait, name="shared", daemon=True).start()
def test_first():
    global child
    threading.Thread(target=threading.Event().wait, name="forgotten", daemon=True).start()
    child = subprocess.Popen(["cat"], stdin=subprocess.PIPE)
def test_second(shared): pass
"""
    output = run(tmp_path, tests)
    assert "2 passed, 1 error" in output
    assert "['thread forgotten', 'process " in output
    assert not (tmp_path / "retry").exists()
    assert (tmp_path / "failed").read_text() == "test_some.py\n"
