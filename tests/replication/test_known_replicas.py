"""Which replicas `ack="all"` counts, after reboots and restarts of either side."""

import os
import signal
import uuid

import pytest
import redis

import shmcache
from shmcache.errors import NotReplicated
from shmcache.limits import LEAVING_S_MAX, PAUSE_S_MAX, RELAY_TEXT_CHARS_MAX, REPLICAS_MAX
from shmcache.protocol.shm.replication import ReplicationRegion, Word
from shmcache.replication.acks import Acknowledgements
from tests.replication.pairs import relay_pid, relay_pid_or_none, replica, status
from tests.support import words
from tests.support.instance import remove_objects, running_instance, wait_until


def needed(instance):
    """No replica may be running."""
    with shmcache.connect(instance.url, timeout=60) as client, pytest.raises(NotReplicated) as caught:
        client.set("k", "alone")
    return caught.value.needed


@pytest.mark.slow
def test_a_replica_counts_once_from_its_first_connection_until_it_is_forgotten():
    with running_instance(ack="all", ack_timeout=20, ephemeral=False, resp="127.0.0.1:0") as one:
        with replica(one) as two, shmcache.connect(one.url, ack="all", ack_timeout=30, timeout=60) as client:
            two.stop()
            rebooted = status(two.start())["replica_id"]
            assert client.set("k", "v")
            # After a graceful stop, writes would wait for its return.
            two.kill()
        old = relay_pid(one)
        os.kill(old, signal.SIGKILL)
        wait_until(lambda: relay_pid_or_none(one) not in (None, old), 60, "a new relay")
        assert needed(one) == 1
        one.stop()
        assert needed(one.start()) == 1
        assert f"id {rebooted}".encode() in words.shmcache("replicas", one.name, "--timeout", 60).stdout
        with redis.Redis(port=one.resp_port) as client:
            with pytest.raises(redis.ResponseError, match=r"0 of 1 .* --forget ID"):
                client.set("k", "v")
            assert words.shmcache("replicas", one.name, "--forget", rebooted, "--timeout", 60).returncode == 0
            assert client.set("k", "v")


def test_the_option_counts_before_any_replica_has_connected():
    with running_instance(ack="all", ack_timeout=20, replicas=2) as one:
        assert needed(one) == 2


class Table:
    """The relay's table. Each step takes 1 ms."""

    def __init__(self, region):
        self.region, self.now = region, 100.0
        self.restart()

    def restart(self, expected=0, *, recalls=True):
        self.acks = Acknowledgements(self.region, 1, expected, 1 << 20, recalls=recalls)
        self.wait(0.001)

    def wait(self, seconds):
        self.now += seconds
        self.acks.review({0: 8}, self.now)

    def join(self, replica_id, host="", router="", name="default"):
        assert self.acks.hello(replica_id, name, router, [b"route"], self.now, host=host)
        self.ack(replica_id)

    def ack(self, replica_id):
        self.acks.ack(self.acks.followers[replica_id], [(0, 8)], self.now)
        self.wait(0.001)

    @property
    def known(self):
        return self.region.word(Word.REPLICAS_KNOWN)


@pytest.fixture
def table():
    name = f"t{uuid.uuid4().hex[:10]}"
    yield Table(ReplicationRegion.take(name, 1))
    remove_objects(name)


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize(
    ("first", "second", "known"),
    [
        (["h"], ["h"], 1),
        (["h", "tcp://b:1"], ["new container", "tcp://b:1"], 1),
        (["h"], ["i"], 2),
        ([], [], 2),
        (["h", "tcp://127.0.0.1:7400"], ["i", "tcp://127.0.0.1:7400"], 2),
        (["h"], ["h", "", "reports"], 2),
    ],
)
def test_a_replica_is_recognised_by_its_name_and_its_host_or_address(table, first, second, known, restarts):
    table.join("first", *first)
    if restarts:
        table.restart()
    table.join("second", *second)
    assert table.known == known


def test_clones_that_run_together_count_separately_also_after_a_reboot(table):
    for replica_id in "abcab":
        table.join(replica_id, "h")
    assert table.known == 3
    for replica_id in ("rebooted b", "c", "a"):
        table.join(replica_id, "h")
    assert table.acks.followers.keys() == {"a", "rebooted b", "c"}


def test_the_option_sets_the_count_but_online_replicas_all_count(table):
    table.restart(expected=1)
    table.join("first")
    table.join("second")
    assert table.known == 1, "it may be the same one"
    table.ack("first")
    assert table.known == 2
    table.wait(10)
    assert table.known == 1


def test_an_unrecognised_reboot_does_not_acknowledge_a_write_twice(table, monkeypatch):
    rows = {}
    monkeypatch.setattr(table.region, "store_ack", lambda row, _, position: rows.update({row: position}))
    table.join("first")
    table.join("second")
    assert rows == {0: 0, 1: 8}
    table.ack("first")
    assert rows == {0: 8, 1: 8}


def test_recalled_replicas_are_known_but_not_current_whatever_their_names(table):
    for number in range(REPLICAS_MAX):
        table.join(str(number), *[chr(0x1F600 + number) * RELAY_TEXT_CHARS_MAX] * 3)
    table.acks.forget("0")
    table.restart()
    assert (table.known, table.region.word(Word.REPLICAS_GOOD)) == (REPLICAS_MAX - 1, 0)
    table.restart(recalls=False)
    table.restart()
    assert table.known == 0


@pytest.mark.parametrize("end", ["return", "forget", "timeout"])
def test_a_pause_outlives_the_relay_until_the_replica_has_caught_up_or_is_given_up(table, end):
    table.join("a", "h")
    assert table.acks.leave(table.acks.followers["a"], table.now)
    table.ack("a")
    table.restart()
    table.acks.hello("rebooted", "default", "", [b"route"], table.now, host="h")
    table.acks.followers["rebooted"].await_return({0: 8})
    table.wait(1)
    assert table.region.pause().expected == 1
    if end == "return":
        table.ack("rebooted")
    elif end == "forget":
        table.acks.forget("rebooted")
    table.wait(PAUSE_S_MAX if end == "timeout" else 0.001)
    assert not table.region.word(Word.PAUSE)


@pytest.mark.parametrize("standbys", [[], ["a"], ["a", "b"], ["b"]])
def test_in_a_cluster_a_pause_outlives_the_relay_and_counts_no_replica_without_the_standbys(
    table: Table, standbys: list[str]
) -> None:
    table.join("a", "h")
    table.join("b", name="other")
    table.acks.close(table.now)
    table.acks = Acknowledgements(table.region, 1, 0, 1 << 20)
    table.acks.require(standbys, 2)
    table.wait(0.001)
    table.join("b", name="other")
    table.acks.followers["b"].await_return({})
    table.wait(0.001)
    available = table.region.word(Word.PAUSE) & 0xFF
    assert (available, table.region.pause().expected) == (int(standbys == ["b"]), 2)


@pytest.mark.parametrize("is_dropped", [True, False])
def test_a_stopping_former_primary_does_not_end_the_pause(table: Table, is_dropped: bool) -> None:
    table.acks.require(["a"], 1)
    table.acks.expect_no_standby(table.now)
    table.join("a", "h")
    table.acks.followers["a"].await_return({})
    table.ack("a")
    assert table.region.pause().expected == 1
    if is_dropped:
        table.acks.require([], 1)
        table.acks.require(["a"], 1)
    else:
        table.wait(LEAVING_S_MAX)
    table.ack("a")
    assert not table.region.word(Word.PAUSE)
