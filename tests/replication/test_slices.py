"""The slices of a full sync: corrupt replies, memory limits, slow receivers, kills and progress."""

import itertools
import os
import signal
import time

import psutil
import pytest
import zmq

import shmcache
from cli.replication import relay_call
from shmcache._engine import decode_records, slice_checksum
from shmcache.errors import ResponseError
from shmcache.limits import (
    COPY_IDLE_S_MAX,
    COPY_PRESSED_IDLE_S_MAX,
    SLICE_BYTES,
    SLICE_BYTES_MAX,
    SLICES_AHEAD_S,
    SLICES_IN_FLIGHT,
)
from shmcache.protocol.connections import curve
from shmcache.protocol.wire import control
from shmcache.replication import copying
from shmcache.replication.copying import Copies, Copy, CopyPool
from shmcache.replication.effects import Caller
from shmcache.replication.messages import GetSyncSlice, decode
from shmcache.replication.receiving.applying import Applier
from shmcache.replication.receiving.jobs import Batch
from shmcache.replication.receiving.pulling import Pace
from shmcache.replication.shipping import OwnLogs
from tests.replication.links import HISTORY, Following, Workers, answers, finish, new_context, run_jobs
from tests.replication.pairs import primary, relay_pid, status, wait_caught_up, wait_equal
from tests.support.instance import wait_until
from tests.support.signals import suspend
from tests.support.tiers import scaled

CALLER = Caller([], 0)
LARGE = os.urandom(3 << 20)
DATA = {b"k%d" % number: b"%d" % number * 200 for number in range(4000)} | {b"large": LARGE}


@pytest.fixture(scope="module")
def logs():
    with primary(workers=1, memory="64MB") as one, shmcache.connect(one.url) as client:
        client.mset(DATA)
        yield OwnLogs(one.snapshot())


class Collector(Workers):
    def __init__(self):
        self.data, self.batches, self.is_stalled = {}, [], False

    def records(self, records):
        self.data |= {record.key: record.value for record in decode_records(records)}
        self.batches.append(Batch(int(self.is_stalled)))
        return self.batches[-1]


class Sync:
    """A link that syncs from a `Copy`, over a wire that the test controls."""

    def __init__(self, logs, *, compress=False):
        self.workers, self.answered, self.wire_bytes = Collector(), 0, 0
        self.following = Following({}, workers=self.workers, shards=1)
        self.link, self.copy = self.following.link, Copy(logs, CopyPool(new_context(), compress=compress), 0)

    def turn(self, change=lambda result: result):
        """Answers the new requests. Returns how many there were."""
        self.following.tick(0.005)
        asked = self.following.asked("slice")[self.answered :]
        self.answered += len(asked)
        for request_id, fields in asked:
            self.copy.request(decode(GetSyncSlice, fields), CALLER)
            (result,) = answers(self.copy._pool)
            if isinstance(result, dict):
                self.wire_bytes += len(result["records"])
                result = change(result)
            self.following.reply(request_id, result)
        return len(asked)

    def finish(self, change=lambda result: result):
        wait_until(lambda: (self.turn(change), not self.following.positions.is_copying)[1])
        assert self.workers.data == DATA


def flipped(result):
    records = bytearray(result["records"])
    records[len(records) // 2] ^= 1
    return result | {"records": bytes(records)}


def truncated(result):
    """Behind a whole record, where the records' own checksums show nothing."""
    return result | {"records": result["records"][: int.from_bytes(result["records"][:4], "little") % 4096]}


def missing(result):
    return {name: value for name, value in result.items() if name != "records"}


@pytest.mark.parametrize("compress", [False, True])
@pytest.mark.parametrize("damage", [flipped, truncated, missing])
def test_a_corrupt_slice_or_piece_is_requested_again(logs, damage, compress):
    sync, seen = Sync(logs, compress=compress), set()

    def each_once(result):
        is_new = result["checksum"] not in seen and result["bytes"]
        seen.add(result["checksum"])
        return damage(result) if is_new else result

    sync.finish(each_once)
    assert (sync.link.copies, sync.link.last_error) == (1, "")


def test_slices_are_compressed_and_freed_at_the_end(logs):
    sync = Sync(logs, compress=True)
    sync.finish()
    assert sync.wire_bytes < len(LARGE) + 500_000
    sync.turn()
    assert sync.copy._kept == sync.copy._pool._held == {}


def test_corrupt_records_under_a_valid_checksum_end_the_sync_with_an_error(logs):
    def cut_short(result):
        records = bytes(result["records"][:-8])
        return result | {
            "records": records,
            "bytes": len(records),
            "size": len(records),
            "checksum": slice_checksum(records),
        }

    workers = Collector()
    workers.cut = Applier(logs.snapshot, new_context()).cut
    following = Following({}, workers=workers, shards=1)
    following.tick()
    first = following.asked("slice")[0][0]
    following.reply(first, cut_short(Copy(logs, CopyPool(new_context()), 0).slice(0, 0, 0, SLICE_BYTES)))
    assert (following.link.state, workers.data) == ("down", {})
    assert "full sync of shard 0: the source has sent corrupt records" in following.link.last_error


def test_slices_of_two_copies_are_not_mixed(logs):
    """The source forgets a copy, and a repeated request for slice 0 begins another with the same token."""
    sync, other = Sync(logs), Copy(logs, CopyPool(new_context()), 0).slice(0, 0, 0, SLICE_BYTES)
    window, replies = sync.following.sync.copies[0].window, itertools.count()
    sync.turn(lambda result: result if next(replies) else other)
    assert sync.following.sync.copies[0].window is not window and len(sync.workers.batches) == 1
    assert "begun this copy again" in sync.link.last_error


def test_a_stalled_worker_stops_the_requests(logs):
    sync = Sync(logs)
    sync.workers.is_stalled = True
    while sync.turn():
        pass
    assert 0 < len(sync.workers.batches) <= SLICES_IN_FLIGHT
    progress = sync.following.sync.progress(time.monotonic())
    assert 0 <= progress["permille"] < 1000 and progress["bytes"] > SLICE_BYTES
    sync.workers.is_stalled = False
    for batch in list(sync.workers.batches):
        finish(batch)
    sync.finish()


def test_slices_grow_only_on_a_fast_link():
    for bytes_per_s, is_fast in ((1 << 20, False), (1 << 30, True)):
        pace, now = Pace(), 0.0
        while now < 4 * SLICES_AHEAD_S:
            size = min(SLICE_BYTES_MAX, pace.slice_bytes(32))
            pace.note(size, now := now + size / bytes_per_s)
        assert (pace.is_fast, size) == (is_fast, SLICE_BYTES_MAX if is_fast else SLICE_BYTES)


def test_stalled_replicas_share_one_limit_and_lose_their_memory_to_others(logs, monkeypatch):
    limit, replies = 1 << 20, []
    monkeypatch.setattr(copying, "COPIES_BYTES_MAX", limit)
    copies = Copies(logs, CopyPool(new_context()))

    def ask(replica, number):
        call = GetSyncSlice(replica, 1, shard=0, number=number, from_=0, most=SLICE_BYTES_MAX)
        copies.request(CALLER, call, HISTORY)
        replies.extend(answers(copies.pool))
        return getattr(replies[-1], "code", "")

    codes = {ask(f"r{replica}", number) for replica in range(20) for number in range(SLICES_IN_FLIGHT)}
    kept = sum(reply["size"] for reply in replies if isinstance(reply, dict))
    assert codes == {"", "BUSY"} and limit // 2 < kept <= limit + len(LARGE) + 4 * SLICE_BYTES
    copies.review(copies.pool.context.now + COPY_PRESSED_IDLE_S_MAX + 1)
    assert (ask("late", 0), ask("r0", 0)) == ("", "GONE")
    copies.review(copies.pool.context.now + COPY_IDLE_S_MAX + 1)
    assert not copies.pool._held
    with pytest.raises(ResponseError, match="no such full sync"):
        ask("r0", 1)


def test_a_copy_keeps_one_large_value_beyond_its_limit(logs, monkeypatch):
    monkeypatch.setattr(copying, "COPY_BYTES_MAX", 1 << 20)
    sync = Sync(logs)

    def check(result):
        sizes = [len(found["records"]) for found in sync.copy._kept.values()]
        assert len(sizes) == 1 or sum(sizes) <= 1 << 20
        return result

    sync.finish(check)


def test_the_first_refusal_names_a_log_overrun():
    with primary(workers=1, log_size="64KB") as one, shmcache.connect(one.url) as client:
        copies = Copies(OwnLogs(one.snapshot()), CopyPool(context := new_context()))
        for number in range(SLICES_IN_FLIGHT):
            copies.request(CALLER, GetSyncSlice("r", 1, shard=0, number=number, from_=0, most=1), HISTORY)
        while copies.pool.jobs:
            for first in range(0, 2000, 10):
                client.mset(dict.fromkeys(range(first, first + 10), "v" * 100))
            run_jobs(context)
            copies.pool.advance(HISTORY)
        replies = answers(copies.pool)
        assert [reply.code for reply in replies[2:]] == ["GONE"] * 2 and "log overrun" in replies[2].message


@pytest.mark.slow
def test_the_connection_of_a_replica_that_reads_nothing_is_closed():
    with (
        primary(workers=1, memory="64MB") as one,
        shmcache.connect(one.url) as client,
        zmq.Context() as context,
    ):
        client.mset({number: LARGE[: 1 << 20] for number in range(8)})
        relay = psutil.Process(relay_pid(one))

        def connections():
            return [each for each in relay.net_connections("tcp") if each.status == psutil.CONN_ESTABLISHED]

        with context.socket(zmq.DEALER) as stalled:
            stalled.linger, stalled.rcvhwm, stalled.rcvbuf, stalled.reconnect_ivl = 0, 1, 4096, -1
            stalled.connect(status(one)["relay"])
            for number in range(SLICES_IN_FLIGHT):
                fields = {"replica": "r", "shard": 0, "copy": 1, "number": number, "from": 0, "most": 2 << 20}
                stalled.send_multipart(control.seal(control.request("slice", fields)))
            wait_until(connections)
            wait_until(lambda: not connections(), 3 * COPY_PRESSED_IDLE_S_MAX)


def link_of(instance):
    try:
        return status(instance)["links"][0]
    except shmcache.ShmcacheError, IndexError:
        return {}


def private_bytes(pid):
    memory = psutil.Process(pid).memory_info()
    return memory.rss - memory.shared


@pytest.mark.slow
@pytest.mark.parametrize(
    ("theirs", "own", "is_remote"), scaled([(3, 2, True)], [(3, 2, True), (2, 5, False)])
)
@pytest.mark.alone
def test_stalls_and_kills_during_a_sync_lose_nothing(theirs, own, is_remote, tmp_path):
    """The replica's first worker is stopped in the middle of each attempt, and then a process is killed."""
    options = {"memory": "256MB", "worker_timeout": "60s"}
    if is_remote:
        secret, public = curve.generate(tmp_path / "keys", "node")
        options |= {"curve": "on", "server_key": secret, "authorized": public.parent, "peer_keys": public}
    with (
        primary(workers=theirs, compress=is_remote, **options) as one,
        primary(workers=own, **options) as two,
        shmcache.connect(one.url, timeout=30) as client,
    ):
        for first in range(0, 100_000, 2000):
            client.mset({f"k{number}": f"{number:08}" * 120 for number in range(first, first + 2000)})
        relay_call(two.name, "replicate", {"primary": one.tcp}, 30)
        victims = [two.worker_pid, lambda: relay_pid(two), one.worker_pid, lambda: relay_pid(one)]
        for turn, victim in enumerate(victims):
            wait_until(lambda: link_of(two).get("sync", {}).get("bytes"), 30, "a slice")
            worker, resident = two.worker_pid(), private_bytes(relay_pid(one))
            suspend(worker)
            try:
                # Meanwhile the primary serves, and reads no further slices.
                writes = {f"k{number}": turn for number in range(turn, 100_000, 97)}
                client.mset(writes)
                client.delete(*(f"k{number}" for number in range(turn, 100_000, 101)))
                time.sleep(0.1)
                assert private_bytes(relay_pid(one)) - resident < theirs * (16 << 20)
                assert link_of(two)["sync"]["permille"] < 1000
                assert 0 <= status(one)["replicas"][0]["sync_permille"] < 1000
                os.kill(victim(), signal.SIGKILL)
            finally:
                if turn:
                    os.kill(worker, signal.SIGCONT)
            if not turn:
                wait_until(lambda: two.worker_pid() not in (0, worker))  # noqa: B023
        wait_caught_up(two, 60)
        wait_equal(one, two)
        assert "sync" not in link_of(two)
