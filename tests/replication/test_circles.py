"""No instance follows one that follows it: nobody would take writes. Whatever the way round, the address, and who is asked first."""

import contextlib
import os
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest
import redis

import shmcache
from cli.replication import relay_call
from shmcache.errors import ShmcacheError
from tests.replication.pairs import primary, relay_pid, replica, role, status, wait_caught_up
from tests.support.instance import RunningInstance, instance_folder, wait_until
from tests.support.ports import free_port
from tests.support.signals import suspend

_HOOK = """# A preloaded server may import this file late.
import os
from shmcache.server.relay.questions import Question

def tick(question, now, tick=Question.tick):
    if os.path.exists(os.environ["PATIENT"]):
        question._until = now + 1
    tick(question, now)

Question.tick = tick
"""


@pytest.fixture
def patient(chain: list[RunningInstance]) -> Iterator[None]:
    """A relay follows an upstream that does not answer within 800 ms. Here it waits for a stalled one."""
    (path := Path(chain[0].environment["PATIENT"])).touch()
    yield
    path.unlink()


@pytest.fixture(scope="module")
def chain(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[RunningInstance]]:
    """A primary, its replica, and the replica's."""
    hooks = tmp_path_factory.mktemp("hooks")
    (hooks / "sitecustomize.py").write_text(_HOOK)
    environment = {"PYTHONPATH": str(hooks), "PATIENT": str(hooks / "patient")}
    with contextlib.ExitStack() as stack:
        first = stack.enter_context(primary(resp="127.0.0.1:0", ephemeral=False, environment=environment))
        second = stack.enter_context(replica(first, relay_listen="tcp://127.0.0.1:0", environment=environment))
        yield [first, second, stack.enter_context(replica(second, environment=environment))]


def takes_writes(instance: RunningInstance) -> bool:
    with shmcache.connect(instance.url) as client:
        return client.set("k", "v") is True


@pytest.mark.parametrize("call", ["demote", "replicate"])
@pytest.mark.parametrize(("whom", "why"), [(0, "own address"), (1, "switchover"), (2, "switchover")])
@pytest.mark.usefixtures("patient")
def test_a_primary_does_not_follow_who_follows_it(chain: list[RunningInstance], call: str, whom: int, why: str) -> None:
    """Neither itself, nor its replica, nor one further down, by whatever name of the host."""
    for address in (chain[whom].tcp, chain[whom].tcp.replace("127.0.0.1", "localhost")):
        with pytest.raises(ShmcacheError, match=why):
            relay_call(chain[0].name, call, {"primary": address})
    assert role(chain[0]) == "primary"
    assert takes_writes(chain[0])


@pytest.mark.usefixtures("patient")
def test_a_redis_client_is_told_too(chain: list[RunningInstance]) -> None:
    with redis.Redis(port=chain[0].resp_port) as client:
        with pytest.raises(redis.ResponseError, match="switchover"):
            client.replicaof("127.0.0.1", chain[2].tcp.rpartition(":")[2])
        assert client.set("k", "v")


@pytest.mark.usefixtures("patient")
def test_a_replica_in_the_middle_does_not_turn_round(chain: list[RunningInstance]) -> None:
    """It goes on following."""
    with pytest.raises(ShmcacheError, match="switchover"):
        relay_call(chain[1].name, "replicate", {"primary": chain[2].tcp})
    assert status(chain[1])["upstream"] == chain[0].tcp
    assert relay_call(chain[2].name, "replicate", {"primary": chain[0].tcp})["upstream"] == chain[0].tcp, "another place in the tree is no circle"
    wait_caught_up(chain[2])
    relay_call(chain[2].name, "replicate", {"primary": chain[1].tcp})


@pytest.mark.slow
def test_a_start_that_would_close_a_circle_fails(chain: list[RunningInstance]) -> None:
    """A primary that is started again as replica of its own, with data or without."""
    first = chain[0]
    first.stop()
    process = first.launch(**first.options | {"replica_of": chain[2].tcp})
    assert process.wait(30) == 1
    assert process.stdout is not None
    process.stdout.close()
    assert "use switchover" in first.log().splitlines()[-1]
    first.start()
    assert takes_writes(first)


def test_a_replica_that_could_not_answer(chain: list[RunningInstance]) -> None:
    """It is taken at its word, and when it turns out to follow the instance, that one is the primary again."""
    pid = relay_pid(chain[1])
    suspend(pid)
    try:
        assert relay_call(chain[0].name, "demote", {"primary": chain[1].tcp})["role"] == "replica"
    finally:
        os.kill(pid, signal.SIGCONT)
    wait_until(lambda: role(chain[0]) == "primary", 20, "the role is back")
    assert takes_writes(chain[0])
    assert role(chain[1]) == "replica"


@pytest.mark.slow
def test_two_that_are_started_to_follow_each_other() -> None:
    """At least one does not start, and says why."""
    addresses = [f"tcp://127.0.0.1:{free_port()}" for _ in range(2)]
    with instance_folder(listen=addresses[0]) as one, instance_folder(listen=addresses[1]) as two:
        one.start(replica_of=addresses[1])
        process = two.launch(**two.options | {"replica_of": addresses[0]})
        assert process.wait(30) == 1
        assert process.stdout is not None
        process.stdout.close()
        wait_until(lambda: "use switchover" in two.log())
