"""Real workers hold their prepared parts when the coordinating worker dies, and end them as it decided."""

import itertools
from concurrent.futures import ThreadPoolExecutor

import pytest

import shmcache
from shmcache import _engine, errors
from shmcache.limits import TRANSACTION_ASIDE_MESSAGES_MAX
from tests.chaos.fail_points import FailPoints
from tests.cluster.redis_port import Raw
from tests.replication.pairs import pair
from tests.support.instance import running_instance, wait_until
from tests.support.signals import stopped
from tests.support.units import A, B, C, line_to, receive, send
from tests.support.wire import wire


def write_until_the_coordinator_dies(instance, *keys):
    """Returns the value of the MSET that got no reply."""
    line = line_to(instance, 0)
    for number in itertools.count(1):
        try:
            send(line, [("MSET", *(word for key in keys for word in (key, number)))])
            assert receive(line) == ["OK"]
        except _engine.LineGone:
            return number


def armed(tmp_path, point):
    return FailPoints(tmp_path, [point]), {"workers": 3, "environment": {"PYTHONPATH": str(tmp_path)}}


@pytest.mark.parametrize(("point", "is_decided"), [("OthersPrepared", False), ("DecidedForOthers", True)])
def test_the_coordinator_is_killed(tmp_path, point, is_decided):
    points, options = armed(tmp_path, point)
    with running_instance(**options) as instance, shmcache.connect(instance.url, timeout=60) as client:
        client.mset({B: 0, A: 0})
        points.arm(instance, 0)
        last = write_until_the_coordinator_dies(instance, B, A)
        assert [client.incrby(key, 0) for key in (B, A)] == [last if is_decided else last - 1] * 2


@pytest.mark.slow
def test_requests_wait_for_a_held_shard_up_to_a_limit(tmp_path):
    """The stopped supervisor starts no successor, so shard 2 is held for seconds."""
    points, options = armed(tmp_path, "OthersPrepared")
    with (
        running_instance(**options) as instance,
        shmcache.connect(instance.url, timeout=60) as client,
        wire(instance.snapshot().shards[2].endpoints[0], timeout_ms=60_000) as held,
        ThreadPoolExecutor(1) as pool,
    ):
        points.arm(instance, 0)
        assert held.ask(["PING"]) == ["PONG"] and client.mset({C: 0, A: 0})
        with stopped(instance.pid):
            write_until_the_coordinator_dies(instance, B, A)
            across = pool.submit(client.mset, {C: "waited", A: "waited"})
            asked = TRANSACTION_ASIDE_MESSAGES_MAX + 10
            for _ in range(asked):
                held.send(["PING"])
            results = [held.receive()[1]]
            assert isinstance(results[0], errors.Unavailable) and not across.done()
        results += [held.receive()[1] for _ in range(asked - 1)]
        assert TRANSACTION_ASIDE_MESSAGES_MAX <= results.count(["PONG"]) < asked
        assert across.result() and client.mget(C, A) == [b"waited"] * 2


@pytest.mark.slow
def test_wait_covers_a_committed_part_that_is_in_no_log_yet(tmp_path):
    """A pending change of the function libraries keeps shard 2 from committing at once."""
    points, options = armed(tmp_path, "DecidedForOthers")
    with (
        pair(options | {"resp": "127.0.0.1:0"}, {"workers": 2}) as (one, two),
        Raw(one.resp_port, "WAIT 1 0") as port,
        shmcache.connect(two.url, timeout=60) as replica,
    ):
        points.arm(one, 0)
        wait_until(lambda: port.ask(f"SET {B} 0") and port.ask("WAIT 1 100"), 60, "the replica")
        with stopped(one.pid):
            (pending := one.folder / f"{one.name}.functions.pending").touch()
            last = write_until_the_coordinator_dies(one, B, A)
            assert port.ask("WAIT 1 100") == 0
            pending.unlink()
            assert port.ask("WAIT 1 0") == 1
            assert replica.get(A) == b"%d" % last
