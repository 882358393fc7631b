"""A replica follows a promoted sibling without a full sync, if both had provably the same data."""

import os
import signal
from dataclasses import replace

import pytest

import shmcache
from cli.replication import relay_call
from shmcache.protocol.shm.replication import INDIRECT, Followed, Fork, Identity, ReplicationRegion
from shmcache.replication.acks import Follower
from shmcache.replication.frames import Encoder, Frame
from shmcache.replication.greeting import Welcome, positions_to_follow
from shmcache.replication.receiving.jobs import Batch
from shmcache.replication.switchover import Switchover
from tests.replication.links import EPOCH, HISTORY, Following, Workers, finish
from tests.replication.pairs import (
    primary,
    relay_pid,
    relay_pid_or_none,
    replica,
    status,
    wait_caught_up,
    wait_equal,
)
from tests.support.instance import wait_until
from tests.support.signals import suspend
from tests.support.tiers import scaled

LISTENING = {"relay_listen": "tcp://127.0.0.1:0"}
FORK = Fork(HISTORY, 2, {0: 100, 1: 200}, {0: 10, 1: 20, 2: 30}, exact=True)
THIRDS = [[0, 5461, 0], [5462, 10922, 1], [10923, 16383, 2]]


@pytest.mark.parametrize(
    ("fork", "followed", "expected"),
    [
        (FORK, Followed(HISTORY, {0: 100, 1: 200}, True), {0: 10, 1: 20, 2: 30}),
        (FORK, Followed(HISTORY, {0: 100, 1: 199}, True), {0: 10}),
        (FORK, Followed(HISTORY, {0: 101, 1: 200}, True), {2: 30}),
        (FORK, Followed(HISTORY, {0: 100, 1: 200}, False), {}),
        (FORK, Followed(HISTORY + 1, {0: 100, 1: 200}, True), {}),
        (replace(FORK, exact=False), Followed(HISTORY, {0: 100, 1: 200}, True), {}),
    ],
)
def test_only_shards_with_equal_exact_positions_continue(fork, followed, expected):
    heads, oldest = dict.fromkeys(range(3), 50), dict.fromkeys(range(3), 0)
    welcome = Welcome("b", "b", 9, 2, "primary", False, 3, THIRDS, heads, oldest, fork, "", 0)
    own = Identity("c", 5, role="replica", followed={"tcp://a:1": followed})
    assert positions_to_follow(welcome, own, {0: 0}) == expected


class BusyWorkers(Workers):
    def __init__(self):
        self.batches = []

    def records(self, records, log=None, seen=()):
        self.batches.append(Batch(1))
        return self.batches[-1]


def test_positions_are_exact_after_the_link_has_ended_and_the_workers_have_answered():
    workers = BusyWorkers()
    link = Following({0: 640, 1: 640}, workers=workers).link
    assert not link.latest.positions.followed().exact
    link.on_frame(Encoder(False).encode(Frame(0, EPOCH, HISTORY, 640, 704, 1, 1, 1, 1, bytes(64))))
    link.close()
    assert link.latest.positions.followed() == Followed(HISTORY, {0: 640, 1: 640}, exact=False)
    (batch,) = workers.batches
    finish(batch)
    assert link.latest.positions.followed() == Followed(HISTORY, {0: 704, 1: 640}, exact=True)


def test_positions_are_not_exact_while_the_data_may_be_ahead_of_them():
    # A killed relay may have applied more than it has saved.
    resumed = Following({0: 576, 1: 640})
    resumed.link.close()
    assert not resumed.positions.followed().exact
    # A slice may contain writes up to the end of the log when it was read.
    for head, exact in ((640, True), (704, False)):
        synced = Following({1: 640})
        synced.slice(1, done=True, head=head)
        synced.link.close()
        assert synced.positions.followed().exact is exact


def test_a_switchover_waits_a_second_for_close_siblings():
    target, sibling = (Follower(row, "", "", "", [], {0: at}) for row, at in enumerate((64, 0)))
    switchover = Switchover(target, 10.0, None, [sibling], stopped=True)
    assert not switchover.ready_to_hand_over({0: 64}, 0.0)
    assert not switchover.ready_to_hand_over({0: 64}, 0.9)
    assert switchover.ready_to_hand_over({0: 64}, 1.0)


def write(instance, name, ack=0):
    with shmcache.connect(instance.url, ack=ack, ack_timeout=30, timeout=30) as client:
        for number in range(30):
            client.rpush(f"list{number}", name)
            client.set(f"{name}{number}", number)


def follow(instance, upstream):
    """Returns how many shards took a full sync."""
    relay_call(instance.name, "replicate", {"primary": upstream.tcp}, 30)
    wait_caught_up(instance)
    wait_equal(instance, upstream)
    return status(instance)["links"][0]["copies"]


def identity(instance):
    region = ReplicationRegion.open(instance.name)
    try:
        return region.identity()
    finally:
        region.close()


@pytest.mark.slow
def test_siblings_after_a_switchover_and_after_a_failover():
    with (
        primary(workers=2) as one,
        replica(one, workers=3, **LISTENING) as two,
        replica(one, **LISTENING) as three,
    ):
        write(one, "first")
        relay_call(one.name, "switchover", {"to": two.name}, 30)
        # Meanwhile the third instance is chained behind the former primary.
        write(two, "second")
        wait_equal(one, two, three)
        wait_until(lambda: INDIRECT in identity(three).followed, 30)
        assert follow(three, two) == 0

        write(two, "third", ack=2)
        two.kill()
        relay_call(three.name, "promote", timeout=30)
        write(three, "fourth")
        assert follow(one, three) == 0


@pytest.mark.slow
@pytest.mark.parametrize("is_ahead", scaled([True], [False, True]))
def test_a_sibling_with_other_data_takes_a_full_sync(is_ahead):
    with primary() as one, replica(one, **LISTENING) as two, replica(one) as three:
        behind, ahead = (two, three) if is_ahead else (three, two)
        write(one, "first", ack=2)
        stopped = relay_pid(behind)
        suspend(stopped)
        try:
            write(one, "second")
            wait_equal(one, ahead)
            one.kill()
        finally:
            os.kill(stopped, signal.SIGKILL)
        wait_until(lambda: relay_pid_or_none(behind) not in (None, stopped), 30)
        relay_call(two.name, "promote", timeout=30)
        assert follow(three, two) == 1
