"""A fork of the preloaded interpreter is a child process like any other."""

import os
import signal
import subprocess
import sys

import psutil
import pytest

from tests.support import preloaded
from tests.support.instance import running_instance, wait_until

CLI = [sys.executable, "-m", "shmcache.cli"]


@pytest.mark.slow
@pytest.mark.parametrize("words", [["--version"], ["get"], ["get", "key", "--url", "unknown://scheme"]])
def test_output_and_exit_code_are_those_of_a_new_interpreter(words):
    real, forked = (
        how.run([*CLI, *words], capture_output=True, input=b"") for how in (subprocess, preloaded)
    )
    assert (forked.returncode, forked.stdout, forked.stderr) == (real.returncode, real.stdout, real.stderr)
    assert real.stdout or real.stderr


def test_a_killed_fork_is_reaped_here_and_its_children_are_not():
    with running_instance() as instance:
        process, children = instance.process, instance.child_pids()
        assert psutil.Process(process.pid).ppid() == os.getpid()
        instance.kill()
        assert process.returncode == -signal.SIGKILL
        wait_until(lambda: not any(map(psutil.pid_exists, children)), 60, "no zombie stays")


@pytest.mark.slow
def test_only_a_plain_start_is_a_fork():
    """Forks of one interpreter have the engine at the same address, and a new interpreter has not."""

    def engine_address(**options):
        with running_instance(**options) as instance:
            rows = psutil.Process(instance.pid).memory_maps(grouped=False)
            return next(row.addr for row in rows if "_engine" in row.path)

    assert engine_address() == engine_address() != engine_address(environment={"PYTHONHASHSEED": "1"})
