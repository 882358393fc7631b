"""A full sync between instances with many workers, also on an overloaded host."""

import contextlib
import os
import subprocess
import time

import pytest

import shmcache
from cli.replication import relay_call
from shmcache.errors import ResponseError
from shmcache.limits import ACK_PAUSE_MS_MAX, ANSWER_S_MAX, COPIES_MAX, HEARTBEAT_LATE_MS, SLICES_IN_FLIGHT
from shmcache.protocol.releases import RELEASE
from shmcache.protocol.wire import control
from shmcache.replication.receiving.patience import Questions
from shmcache.replication.receiving.window import Window
from tests.replication.links import Following
from tests.replication.pairs import primary, wait_caught_up, wait_equal
from tests.replication.test_full_sync import SlowWorkers
from tests.support.tiers import scaled
from tests.support.wire import wire

SHARDS = 64
LAST_SLICE = {"records": b"", "done": True, "position": 640, "last_stamp": 1}
SYNC_S_MAX = 300


def requests(following, shard=None):
    """The ids and arguments of the requests for slices so far."""
    following.tick()
    asked = [(n, fields) for n, fields in following.asked("slice") if not fields["next"]]
    return [(n, fields) for n, fields in asked if shard in (None, fields["shard"])]


def test_all_shards_share_two_walks_and_few_are_copied_at_a_time():
    workers = SlowWorkers()
    following = Following({}, workers=workers, shards=SHARDS)
    workers.run(following)
    for shard in range(SHARDS):
        assert len(requests(following)) == min(SHARDS, shard + COPIES_MAX) * SLICES_IN_FLIGHT
        following.reply(requests(following, shard)[0][0], LAST_SLICE)
        workers.run(following)
    following.sync.note_round([shard.follower.position for shard in following.stream.shards])
    workers.run(following)
    assert len(workers.visited) == 2 * sum(workers.BUCKETS)
    assert following.link.copies == SHARDS


def test_an_overrun_restarts_one_shard_whose_late_slices_are_ignored():
    following = Following({})
    link, other = following.link, following.sync.copies[1]
    (late, _), (overrun, before), *_ = requests(following, 0)
    following.reply(overrun, ResponseError("GONE", "log overrun"))
    following.reply(late, LAST_SLICE)
    assert (link.state, link.stream.shards[0].phase, following.sync.copies[1]) == (
        "following",
        "copying",
        other,
    )
    assert requests(following, 0)[-1][1]["copy"] != before["copy"]


def test_a_replica_counts_as_copying_between_two_shards():
    """A cluster does not choose such a replica as its standby."""
    hello = {
        "replica": "r",
        "name": "r",
        "router": "",
        "merge": False,
        "epoch": 1,
        "history": 1,
        "release": RELEASE,
    }
    with primary(workers=2) as one:
        relay_call(one.name, "hello", hello)
        with wire(f"ipc://{one.folder}/{one.name}.relay.sock", 60_000) as relay:
            relay.socket.send_multipart(
                control.request("slice", {"replica": "r", "shard": 0, "copy": 1, "number": 0})
            )
            # The records come first, in a frame of their own.
            assert control.read_reply(relay.socket.recv_multipart())["done"]
        assert relay_call(one.name, "replicas")["replicas"][0]["copying"]
        relay_call(one.name, "hello", hello)
        assert not relay_call(one.name, "replicas")["replicas"][0]["copying"]


def test_a_link_sleeps_only_until_a_heartbeat_is_late_or_an_acknowledgement_is_due():
    following = Following({0: 640, 1: 640})
    link = following.stream
    assert link.idle_until == 0, "its positions are not acknowledged yet"
    following.tick()
    assert link.idle_until == link.heard_at + HEARTBEAT_LATE_MS / 1000
    link.heard_at += 60
    assert link.idle_until <= following.context.now + ACK_PAUSE_MS_MAX / 1000
    following.heartbeat(1, 704, 0)
    assert link.idle_until == 0, "it has a gap"


def test_a_request_is_not_repeated_while_it_waits_in_the_queue():
    questions, window, now = Questions(), Window(), 2 * ANSWER_S_MAX
    for number in window.wants(0.0, 1.0):
        questions.asked(number, "slice", 0.0)
    questions.asked(9, "slice", 1.0)
    questions.answered(0, now)
    assert window.wants(now, questions.lost_after_s(now)) == []
    assert questions.lost_after_s(2 * now) == ANSWER_S_MAX, "the answers have stopped"
    questions.answered(9, now)
    assert window.wants(now, questions.lost_after_s(now)) == [0, 1, 2, 3], "a later one is answered"


def test_a_slow_handshake_gets_more_time_and_the_own_absence_does_not_count():
    following = Following({})
    link = following.link

    def waited_s():
        link.fail("again")
        following.tick(100)
        began = following.context.now
        while link.state == "resolving":
            following.tick(0.01)
        return round(following.context.now - began)

    assert [waited_s() for _ in range(4)] == [1, 2, 3, 3]
    for _ in range(3):
        following.tick(100)
    assert link.state == "resolving"


@contextlib.contextmanager
def overloaded(*instances):
    """All their threads get a twentieth of one core, as beside 20 busy processes."""
    core = {min(os.sched_getaffinity(0))}
    for instance in instances:
        for pid in instance.child_pids():
            for thread in map(int, os.listdir(f"/proc/{pid}/task")):
                os.sched_setaffinity(thread, core)
                os.setpriority(os.PRIO_PROCESS, thread, min(19, os.nice(0) + 13))
    with subprocess.Popen(["sh", "-c", "while :; do :; done"]) as spinner:
        try:
            os.sched_setaffinity(spinner.pid, core)
            yield
        finally:
            spinner.kill()


@pytest.mark.slow
@pytest.mark.timeout(2 * SYNC_S_MAX)
@pytest.mark.parametrize(("theirs", "own"), scaled([(16, 4)], [(64, 64), (64, 4), (4, 64)]))
def test_the_link_stays_up_on_an_overloaded_host(theirs, own):
    options, value = {"memory": "512MB", "log_size": "1MB", "log_level": "info"}, bytes(60_000)
    with (
        primary(workers=theirs, **options) as one,
        primary(workers=own, **options) as two,
        shmcache.connect(one.url, timeout=60) as client,
    ):
        for first in range(0, scaled(400, 1600), 100):
            client.mset({f"k{number}": value for number in range(first, first + 100)})
        with overloaded(one, two):
            relay_call(two.name, "replicate", {"primary": one.tcp}, 60)
            until, number = time.monotonic() + SYNC_S_MAX, 0
            while two.log().count("full sync of a shard finished") < theirs:
                assert "link down" not in two.log().partition('"following"')[2]
                assert time.monotonic() < until
                # Every fifth write is a cross-shard transaction.
                number += 1
                client.mset({f"k{number + n}": value for n in range(1 if number % 5 else 8)})
                time.sleep(0.05)
            wait_caught_up(two, SYNC_S_MAX)
        wait_equal(one, two, seconds=60)
        assert "link down" not in two.log().partition('"following"')[2]
