"""A relay that dies comes back as a process that has forgotten its followers."""

import os
import signal

import pytest

import shmcache
from cli.replication import relay_call
from shmcache.protocol.wire.supervisor_requests import ask_supervisor
from shmcache.server.common.paths import socket_folder
from tests.replication.pairs import pair, relay_pid, relay_pid_or_none, status, wait_caught_up, wait_equal
from tests.support.instance import wait_until


@pytest.mark.slow
def test_acknowledgements_count_again_after_the_primarys_relay_was_killed():
    """The replica goes on hearing the logs of the same history: nothing but the answer to its acknowledgement tells it."""
    with pair() as (one, two), shmcache.connect(one.url, ack=1, ack_timeout=5, timeout=10) as client:
        client.set("k", 1)
        old = relay_pid(one)
        os.kill(old, signal.SIGKILL)
        wait_until(lambda: relay_pid_or_none(one) not in (None, old), 10, "a new relay")
        client.set("k", 2)
        (row,) = status(one)["replicas"]
        assert row["connected"], row
        assert status(two)["links"][0]["caught_up"]


@pytest.mark.slow
def test_a_former_primary_that_lost_nothing_does_not_count_losses_when_its_relay_begins_anew():
    """What it applied since the hand-over lies behind the fork in its own log: that is no write of its own."""
    with pair({"ephemeral": False}, {"relay_listen": "tcp://127.0.0.1:0"}) as (one, two), shmcache.connect(one.url) as client:
        client.set("k", 1)
        wait_caught_up(two)
        relay_call(one.name, "switchover", {"to": two.name}, 20)
        wait_caught_up(one)
        with shmcache.connect(two.url, ack=1, ack_timeout=30, timeout=60) as at_primary:
            for n in range(50):
                at_primary.set(f"k{n}", n)
            # At once: the relay notes now and then only how far it has come.
            old = relay_pid(one)
            os.kill(old, signal.SIGKILL)
            wait_until(lambda: relay_pid_or_none(one) not in (None, old), 10, "a new relay")
            wait_caught_up(one)
        wait_equal(one, two)
        assert status(one)["lost_writes"] == 0
        assert "never replicated" not in one.log()
        assert "full sync" not in one.log()


@pytest.mark.slow
def test_a_relay_outlives_workers_that_are_replaced():
    """They end in order, so that it hears of it from the directory, not by their lines."""
    with pair() as (one, two), shmcache.connect(one.url, timeout=10) as client:
        client.set("k", 1)
        folder = socket_folder(one.snapshot())
        ask_supervisor(folder, one.name, "restart")
        wait_until(lambda: ask_supervisor(folder, one.name, "restarting")["is_over"], 100, "the end of the restart")
        assert "child died" not in one.log()
        client.set("k", 2)
        wait_caught_up(two)
        wait_equal(one, two)
