"""`stats clients`."""

import json
import os
import signal
import subprocess
import sys
from contextlib import ExitStack

import psutil
import pytest
import redis

import shmcache
from shmcache.cli.stats.clients import _tcp_clients
from tests.cli.test_shown import NAME, TEXT, is_text, on_terminal
from tests.cli.test_stats_memory import stats
from tests.support.instance import running_instance, wait_until
from tests.support.signals import suspend


@pytest.fixture(scope="module")
def instance():
    with running_instance(workers=2, resp="127.0.0.1:0", resp_processes=2) as running:
        yield running


@pytest.mark.slow
def test_clients_of_all_gateways_and_reads_by_process(instance):
    """A killed process is not listed, and the next holder of its counters does not inherit its reads."""
    code = f"import shmcache; c = shmcache.connect({instance.url!r}); c.get('a'); print(flush=True); input()"
    with subprocess.Popen([NAME, "-c", code], executable=sys.executable, stdin=subprocess.PIPE, stdout=subprocess.PIPE,
                          env=os.environ | {"PYTHONPATH": os.pathsep.join(sys.path)}) as former:  # fmt: skip
        former.stdout.readline()
        screen = on_terminal("stats", "clients", instance.name)
        former.kill()
    assert is_text(screen)
    assert any(str(former.pid) in line and TEXT in line for line in screen.splitlines())
    with ExitStack() as stack:
        local = stack.enter_context(shmcache.connect(instance.url))
        for number in range(70):
            local.get(f"key:{number}")
        names = {f"[red]{number}" for number in range(30)}
        for name in names:
            stack.enter_context(redis.Redis("127.0.0.1", instance.resp_port, client_name=name)).ping()
        found = json.loads(stats("clients", instance.name, "--json", "--timeout", "60").stdout)
        table = stats("clients", instance.name, "--top", "10", "--timeout", "60").stdout
    assert {row["name"] for row in found["redis"]} == names
    assert {row["gateway"] for row in found["redis"]} == {0, 1}
    assert table.count("[red]") == 10
    assert table.endswith("and 20 more\n")
    reads = {row["pid"]: row["reads"] for row in found["local"]}
    assert reads[os.getpid()] == 70
    assert former.pid not in reads


def test_a_hung_gateway_is_named(instance):
    pid = instance.pids_of("gateway")[0]
    suspend(pid)
    try:
        done = stats("clients", instance.name, "--timeout", "0.2")
    finally:
        os.kill(pid, signal.SIGCONT)
    assert done.returncode == 0
    assert "its clients are not listed" in done.stderr


def test_a_tcp_client_comes_and_goes(instance):
    with shmcache.connect(instance.tcp, timeout=60) as client:
        client.set("a", bytes(50_000))
        (row,) = wait_until(lambda: _tcp_clients(instance.snapshot(), 60)["tcp"], 60)
        assert row["addr"] in [f"{one.laddr.ip}:{one.laddr.port}" for one in psutil.Process().net_connections("tcp")]
        assert row["bytes_in"] > 50_000 > row["bytes_out"]
    wait_until(lambda: _tcp_clients(instance.snapshot(), 60) == {"tcp": [], "tcp_count": 0}, 60)
