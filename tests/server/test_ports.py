"""Ports that the kernel chose stay the instance's while their processes are replaced."""

import os
import signal
import socket

import psutil
import pytest

from tests.support.instance import running_instance, wait_until
from tests.support.signals import suspend


def listened_at(pid: int) -> set[tuple[str, int]]:
    return {tuple(each.laddr) for each in psutil.Process(pid).net_connections("tcp") if each.status == psutil.CONN_LISTEN}


def test_nobody_gets_the_ports_of_a_dead_process():
    any_port = "tcp://127.0.0.1:0"
    with running_instance(listen=any_port, relay_listen=any_port, channels=True, metrics="0", page="0") as instance:

        def replace(role: str) -> int:
            old = instance.child_pid(role)
            own = listened_at(old)
            os.kill(old, signal.SIGKILL)
            new = wait_until(lambda: (pid := instance.child_pid(role)) != old and pid, 30, role)
            wait_until(lambda: listened_at(new) == own, 30, "the same ports")
            return new

        pids = [replace(role) for role in ("router", "hub", "relay", "metrics")]
        addresses = set().union(*map(listened_at, pids))
        assert len(addresses) == 7
        suspend(instance.pid)
        try:
            for pid in pids:
                os.kill(pid, signal.SIGKILL)
            wait_until(lambda: all(psutil.Process(pid).status() == psutil.STATUS_ZOMBIE for pid in pids), 30)
            for address in addresses:
                with socket.socket() as stranger, pytest.raises(OSError, match="in use"):
                    stranger.bind(address)
        finally:
            os.kill(instance.pid, signal.SIGCONT)
