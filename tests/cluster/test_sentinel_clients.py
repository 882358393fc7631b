"""redis-py, django-redis, Celery and redis-cli follow failovers with their own Sentinel support."""

import json
import subprocess
import sys

import pytest

from tests.cluster.redis_port import RESP, Raw, settle
from tests.support.instance import wait_until
from tests.support.programs import program_or_skip
from tests.support.replica_set import SETTLE_S, despite_slow_etcd, replica_set
from tests.support.signals import stopped
from tests.support.tiers import scaled

PASSWORD = "secret"


def redis_cli(node, *words):
    program = program_or_skip("redis-cli")
    command = [program, "-p", str(node.resp_port), "-a", PASSWORD, "--no-auth-warning", *words]
    return subprocess.run(
        command, capture_output=True, text=True, timeout=SETTLE_S, check=True
    ).stdout.split()


@pytest.mark.slow
def test_clients_follow_a_planned_failover_without_errors_and_leave_a_dead_host(etcd):
    workers = scaled((2, 1, 1), (2, 1, 3))
    with replica_set(etcd, workers, failover_after="3s", resp_password=PASSWORD, **RESP) as nodes:
        primary, standby, third = settle(nodes)
        with Raw(third.resp_port) as anonymous:
            assert anonymous.ask("SENTINEL MASTERS").startswith("-NOAUTH")
        # The first Sentinel of the list is the one that dies.
        ports = [str(node.resp_port) for node in (standby, primary, third)]
        command = [sys.executable, "-m", "tests.cluster.sentinel_clients", PASSWORD, *ports]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as clients:

            def report():
                print(file=clients.stdin, flush=True)
                return json.loads(clients.stdout.readline())

            def wait_for_progress(errors_max=0):
                before = report()

                def has_progressed():
                    found = report()
                    assert all(len(one["errors"]) <= errors_max for one in found.values()), found
                    return all(one["rounds"] >= before[name]["rounds"] + 5 for name, one in found.items())

                try:
                    wait_until(has_progressed, 2 * SETTLE_S, "progress of every client")
                finally:
                    print(report())
                assert report()["sync_reader"]["last"] == "master"

            wait_for_progress()
            assert despite_slow_etcd(redis_cli, third, "SENTINEL", "FAILOVER", "s0") == ["OK"]
            nodes.primary(other_than=primary)
            wait_for_progress()
            dead, successor, survivor = nodes.settle()
            # No connection is closed: to its clients the host is silent.
            with stopped(dead.pid, *dead.child_pids()):
                assert nodes.primary(other_than=dead) is successor
                # redis-py retries a command at the same address, so each connection may lose one.
                wait_for_progress(errors_max=2)
                address = redis_cli(survivor, "SENTINEL", "get-master-addr-by-name", "s0")
                assert address == ["127.0.0.1", str(successor.resp_port)]
