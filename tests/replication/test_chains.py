"""What the end of a chain promises: own writes are read at once and staleness is told, though the log of the one in the middle says neither."""

import contextlib
import os
import signal
import threading
import uuid
from collections.abc import Iterator

import pytest

import shmcache
from shmcache.errors import CacheTimeout, ResponseError, TooStale
from shmcache.protocol.shm.replication import ReplicationRegion, Word
from shmcache.replication.receiving.arrivals import Arrivals
from tests.replication.links import Following, new_context
from tests.replication.pairs import primary, relay_pid, replica, wait_equal
from tests.replication.test_forwarding import wait_forwarding
from tests.support.instance import RunningInstance, remove_objects, wait_until
from tests.support.signals import suspend
from tests.support.tiers import scaled


@contextlib.contextmanager
def chain(*workers: int) -> Iterator[list[RunningInstance]]:
    """A primary, its replica, and so on; all forward writes."""
    with contextlib.ExitStack() as stack:
        nodes = [stack.enter_context(primary(workers=workers[0]))]
        for own in workers[1:]:
            nodes.append(stack.enter_context(replica(nodes[-1], workers=own, forward_writes=True, relay_listen="tcp://127.0.0.1:0")))
        for node in nodes[1:]:
            wait_forwarding(node)
        yield nodes


@pytest.mark.slow
def test_own_writes_are_read_at_the_end_of_a_chain() -> None:
    """While one of the primary's shards has much more to do than the other, and the middle has a single log for both."""
    with chain(2, 1, 3) as nodes:
        stop = threading.Event()

        def write_elsewhere() -> None:
            with shmcache.connect(nodes[0].url) as client:
                batch = client.pipeline()
                while not stop.wait(scaled(0.005, 0)):
                    for n in range(200):
                        batch.set(f"{{other}}{n}", n)
                    batch.execute()

        other = threading.Thread(target=write_elsewhere)
        other.start()
        try:
            for url in (nodes[-1].url, nodes[-1].tcp):
                with shmcache.connect(url) as client:
                    for n in range(50):
                        assert client.set(f"k{n}", n)
                        assert client.get(f"k{n}") == b"%d" % n, (url, n)
                    batch = client.pipeline()
                    for n in range(100):
                        batch.set(f"b{n}", n)
                    assert batch.execute() == [True] * 100
                    assert client.mget([f"b{n}" for n in range(100)]) == [b"%d" % n for n in range(100)]
        finally:
            stop.set()
            other.join()
        wait_equal(*nodes)


@pytest.fixture
def region() -> Iterator[ReplicationRegion]:
    name = f"t{uuid.uuid4().hex[:10]}"
    found = ReplicationRegion.take(name, 2)
    yield found
    found.close()
    remove_objects(name)


def stamps(region: ReplicationRegion) -> list[int]:
    return [region.stamp(shard) for shard in range(region.word(Word.UPSTREAM_SHARDS))]


def test_only_the_primarys_logs_tell_by_themselves_what_has_arrived(region: ReplicationRegion) -> None:
    for role, told in (("primary", [500, 0]), ("replica", [])):
        following = Following({0: 640, 1: 640}, role)
        arrivals = Arrivals(region, following.context)
        arrivals.follow(following.stream.welcome, following.positions)
        following.heartbeat(0, 640, 500)
        arrivals.advance((0, 1))
        assert stamps(region) == told


def test_what_a_replica_has_is_here_when_its_logs_are(region: ReplicationRegion) -> None:
    following = Following({0: 640, 1: 640}, "replica")
    link, arrivals = following.stream, Arrivals(region, following.context)
    arrivals.follow(following.stream.welcome, following.positions)
    arrivals.tick(link.remote, 100.0)
    following.answer("arrivals", {"stamps": [7, 8, 9], "current_as_of_ms": 1_000, "ends": {"0": 640, "1": 960}})
    arrivals.tick(link.remote, 200.0)
    assert (stamps(region), region.word(Word.CURRENT_AS_OF_MS)) == ([], 0)
    link.shards[1].applied = 960
    arrivals.tick(link.remote, 200.1)
    assert (stamps(region), region.word(Word.CURRENT_AS_OF_MS)) == ([7, 8, 9], 1_000)
    # Asked again; a malformed reply, or one about another history, changes nothing.
    whole = {"stamps": [1], "current_as_of_ms": 1, "ends": {"0": 640}}
    wrong = ({"stamps": [1] * 10_000}, {"stamps": 1}, {"stamps": [-1]}, {"stamps": [1 << 64]}, {"current_as_of_ms": float("inf")}, {"ends": {"-9": 1}}, {"ends": []}, {"history": 1})
    for turn, nonsense in enumerate((None, {}, ValueError(), *(whole | change for change in wrong))):
        following.answer("arrivals", nonsense)
        arrivals.tick(link.remote, 300.0 + turn)
        assert stamps(region) == [7, 8, 9]
    arrivals.forget()
    assert stamps(region) == [0, 0, 0]


def test_one_question_at_a_time(region: ReplicationRegion) -> None:
    """However long the way is: a second one would make the answer to the first worthless."""
    following = Following({0: 640, 1: 640}, "replica")
    link, arrivals = following.stream, Arrivals(region, following.context)
    arrivals.follow(following.stream.welcome, following.positions)
    for turn in range(100):
        link.shards[0].applied += 8
        arrivals.tick(link.remote, 100 + turn / 200)
    assert len(following.asked("arrivals")) == 1
    # An answer that is lost is not waited for forever.
    arrivals.tick(link.remote, 102.0)
    assert len(following.asked("arrivals")) == 2
    following.answer("arrivals", {"stamps": [7], "current_as_of_ms": 1, "ends": {}})
    arrivals.tick(link.remote, 102.001)
    assert stamps(region) == [7]


def test_a_primary_is_not_asked(region: ReplicationRegion) -> None:
    region.store(Word.IS_REPLICA, 0)
    with pytest.raises(ResponseError):
        Arrivals(region, new_context()).answer({}, 1)


@pytest.mark.slow
def test_the_end_of_a_chain_is_no_more_current_than_its_middle() -> None:
    with chain(1, 1, 1) as (one, _middle, end), shmcache.connect(end.url, max_staleness=0.5, timeout=1) as strict:
        with shmcache.connect(one.url) as client:
            client.set("k", "old")
        wait_until(lambda: strict.get("k") == b"old")
        # The middle hears nothing more, and goes on telling the end that it lives.
        stopped = relay_pid(one)
        suspend(stopped)
        try:

            def refuses() -> bool:
                try:
                    strict.get("k")
                except (TooStale, CacheTimeout):
                    return True
                return False

            wait_until(refuses, 5, "reads are refused")
        finally:
            os.kill(stopped, signal.SIGCONT)
        wait_until(lambda: not refuses(), 10, "reads are answered again")
