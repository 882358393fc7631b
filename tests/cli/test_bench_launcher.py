"""The launcher of the benchmarks' processes."""

import psutil
import pytest

from shmcache.cli.bench.common import launcher, temporary
from shmcache.errors import ShmcacheError, Unavailable


class Greeter(launcher.Process):
    def is_ready(self) -> bool:
        return "hello" in self.output()


def test_a_restart_waits_for_new_output():
    with Greeter("sh", "-c", "sleep 0.05; echo hello; exec sleep 60") as process:
        process.end()
        assert process.start() >= 0.05
        assert (process.output(), process.output(of_all_starts=True)) == ("hello\n", "hello\n" * 2)
        pid = process.pid
    assert not psutil.pid_exists(pid)


def test_a_failed_start_names_its_cause():
    with pytest.raises(Unavailable, match=r"did not start: .*workers"), temporary.instance(workers="many"):
        pass


def test_a_process_that_never_gets_ready_is_ended(monkeypatch):
    monkeypatch.setattr(Greeter, "START_S_MAX", 0.05)
    before = psutil.Process().children()
    with pytest.raises(Unavailable, match="sleep did not start"), Greeter("sleep", "60"):
        pass
    assert psutil.Process().children() == before


def test_a_process_that_ignores_sigterm_is_killed(monkeypatch):
    monkeypatch.setattr(launcher, "WAIT_S_MAX", 0.05)
    with pytest.raises(ShmcacheError, match="was killed"):
        with Greeter("sh", "-c", "trap '' TERM; echo hello; exec sleep 60") as process:
            pid = process.pid
    assert not psutil.pid_exists(pid)
