"""An instance needs neither pidfd nor close_range, whatever its descriptor limit is."""

import subprocess
import sys
from pathlib import Path

import pytest

import shmcache
from tests.support.instance import running_instance

OLD_KERNEL = [sys.executable, "-P", str(Path(__file__).parents[1] / "support/old_kernel.py")]
# Only root with CAP_SYS_RESOURCE could set such a limit for real.
HUGE_LIMIT = """
import os, runpy, signal, sys
sysconf = os.sysconf
os.sysconf = lambda name: 2**31 - 1 if name == "SC_OPEN_MAX" else sysconf(name)
signal.signal(signal.SIGCHLD, signal.SIG_IGN)
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGCHLD])
sys.argv = sys.argv[4:]
runpy.run_module("shmcache.server", run_name="__main__")
"""


@pytest.mark.slow
def test_start_restart_of_a_worker_and_stop():
    """The supervisor also inherits an ignored and blocked SIGCHLD."""
    with running_instance(prefix=[*OLD_KERNEL, sys.executable, "-c", HUGE_LIMIT]) as instance:
        with shmcache.connect(instance.url, timeout=60) as client:
            assert client.incr("n") == 1
            instance.wait_healed(0, instance.kill_worker(), 60)
            assert client.incr("n") == 2
        stop = f"from shmcache.server import stop; stop({instance.name!r})"
        subprocess.run([*OLD_KERNEL, sys.executable, "-c", stop], check=True)
        assert instance.process.wait(60) == 0
