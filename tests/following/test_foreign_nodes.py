"""A cutover changes no server that merely has the address of one of the source's replicas."""

import pytest

from tests.support.following import WAIT_S, address, await_replica, source_server
from tests.support.instance import wait_until

pytestmark = pytest.mark.slow
SETTING = "min-replicas-to-write"


@pytest.fixture
def replica(redis_server_program, source):
    with source_server(redis_server_program, "--replicaof", "127.0.0.1", str(source.port)) as server:
        await_replica(server)
        yield server


def changes(server):
    names = ("config|set", "client|kill", "client|pause", "client|unpause")
    return [name for name in names if f"cmdstat_{name}" in server.client.info("commandstats")]


@pytest.mark.parametrize("answer", ["yes", "no"])
def test_an_announced_address_leads_elsewhere(redis_server_program, source, replica, start, answer):
    words = ("--replicaof", "127.0.0.1", str(source.port), "--replica-announce-port")
    with (
        source_server(redis_server_program) as other,
        source_server(redis_server_program, *words, str(other.port)) as hidden,
    ):
        await_replica(hidden)
        running = start("--cutover")
        running.phase("open")
        running.answer(answer)
        running.ends(0 if answer == "yes" else 1)
        assert not changes(other)
        assert running.messages.count(address(other)) == 1
        assert replica.client.config_get(SETTING)[SETTING] == ("1000" if answer == "yes" else "0")


@pytest.mark.parametrize("then", ["--abort", "--cutover"])
def test_a_stored_address_leads_elsewhere(redis_server_program, replica, start, then):
    running = start("--cutover")
    running.phase("open")
    running.process.kill()
    with source_server(redis_server_program) as other:
        replica.client.replicaof("127.0.0.1", other.port)
        wait_until(lambda: other.client.info("replication")["connected_slaves"], WAIT_S)
        await_replica(replica)
        replica.client.config_resetstat()
        running = start(then)
        if then == "--cutover":
            running.confirm()
        running.ends(0)
        assert not changes(replica)
        assert address(replica) in running.messages


def test_abort_restores_a_true_replica(replica, start):
    running = start("--cutover")
    running.phase("open")
    running.process.kill()
    start("--abort").ends(0)
    assert replica.client.config_get(SETTING)[SETTING] == "0"
