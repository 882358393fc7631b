"""What an acknowledged write is worth, and what is said of one that is not."""

import os
import signal
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import shmcache
from cli.replication import relay_call
from shmcache.errors import NotEnoughReplicas, NotReplicated, ReadOnly, TooStale
from shmcache.protocol.wire import codec, frames
from tests.replication.pairs import pair, primary, relay_pid, replica, wait_caught_up
from tests.support.instance import running_instance, wait_until
from tests.support.signals import stopped, suspend
from tests.support.timing import assert_duration
from tests.support.wire import wire


def test_an_acknowledged_write_is_on_the_replica_when_it_returns():
    with pair({"workers": 2}, {"workers": 1}) as (one, two), shmcache.connect(one.url, ack=1, ack_timeout=30, timeout=60) as client, shmcache.connect(two.url) as reader:
        for n in range(300):
            client.set(f"k{n}", n)
            assert reader.get(f"k{n}") == b"%d" % n
        with client.pipeline() as batch:
            for n in range(500):
                batch.set(f"b{n}", n)
            batch.execute()
        assert [reader.get(f"b{n}") for n in range(500)] == [b"%d" % n for n in range(500)]


def test_too_few_acknowledgements_are_a_typed_error_and_the_write_is_there():
    with pair() as (one, _), shmcache.connect(one.url, timeout=60) as client, shmcache.connect(one.tcp, timeout=60) as remote:
        for each in (client, remote):
            # On a busy machine, the replica may miss a short timeout.
            for timeout_s in (0.1, 1, 10):
                with pytest.raises(NotReplicated) as caught:
                    each.with_options(ack=2, ack_timeout=timeout_s).set("k", "v")
                if caught.value.acknowledged:
                    break
            assert (caught.value.acknowledged, caught.value.needed) == (1, 2)
            assert client.get("k") == b"v"
        assert client.with_options(ack="quorum", ack_timeout=30).set("k", "w")
        assert client.with_options(ack="all", ack_timeout=30).set("k", "w")
        assert client.set("k", "no one asked")


def test_the_workers_socket_holds_replies_like_a_line():
    """The reply goes back through the whole envelope."""
    with pair({"workers": 1}) as (one, _), wire(one.snapshot().shards[0].endpoints[0], 60_000) as worker:

        def write(**options):
            payload = codec.encode_options(options) + codec.encode_commands([("SET", "k", "v")])
            worker.socket.send_multipart([b"hop", b"", frames.pack_header(frames.OPTIONS, request_id=7), payload])
            *envelope, head, reply = worker.socket.recv_multipart()
            assert (envelope, frames.request_id_of(head)) == ([b"hop", b""], 7)
            return reply

        assert write(ack="all", ack_timeout_ms=(1 << 64) - 1) == codec.encode_results(["OK"])
        text = "applied locally, acknowledged by 1 of 2 replicas"
        for timeout_ms in (200, 2000, 20_000):
            if b"by 0 of 2" not in (reply := write(ack=2, ack_timeout_ms=timeout_ms)):
                break
        assert reply == codec.encode_error("NOTREPLICATED", text, {"acknowledged": 1, "needed": 2})
        assert worker.control("wait", replicas=1, timeout_ms=4000) == 1


@pytest.mark.slow
def test_a_replica_that_stopped_does_not_hold_reads_or_other_writes():
    with (
        pair() as (one, two),
        shmcache.connect(one.url) as client,
        shmcache.connect(one.url, ack=1, ack_timeout=50, timeout=60) as patient,
        ThreadPoolExecutor(1) as pool,
    ):
        with stopped(relay_pid(two)):
            with pytest.raises(NotReplicated):
                client.with_options(ack=1, ack_timeout=0.05).set("unacknowledged", 1)
            held = pool.submit(patient.set, "held", 1)
            wait_until(lambda: client.get("held"), 30, "the held write is executed")
            for n in range(100):
                client.set(f"k{n}", n)
            assert not held.done()
        assert held.result()


@pytest.mark.slow
def test_the_instances_own_default_holds_for_those_who_say_nothing():
    with primary(ack="1", ack_timeout=200) as one, shmcache.connect(one.url) as client:
        with pytest.raises(NotReplicated):
            client.set("k", "v")
        assert client.get("k") == b"v"
        with wire(one.tcp) as plain:
            assert isinstance(plain.ask(["SET", "k", "w"]), NotReplicated)
        with replica(one):
            wait_until(lambda: _set(client, NotReplicated), what="an acknowledgement within 200 ms")
            assert client.setnx("k", "nothing is written, nobody is waited for") is False


@pytest.mark.slow
def test_wait_counts_the_replicas_that_have_everything():
    with pair({"workers": 2}) as (one, two), shmcache.connect(one.url) as client:
        for n in range(1000):
            client.set(f"k{n}", n)
        assert client.wait(1, 30_000) == 1

        def time_out() -> None:
            assert client.wait(2, 200) == 1

        assert_duration(time_out, at_least_s=0.15, below_s=3)
        assert client.execute_command("WAIT", 0, 100) == 1
        suspend(relay_pid(two))
        client.set("more", 1)
        assert client.wait(1, 100) == 0


@pytest.mark.slow
@pytest.mark.parametrize("way", ["url", "tcp"])
def test_wait_blocks_until_the_first_replica_starts_the_relay_and_has_the_writes(way):
    with running_instance(workers=2) as one, shmcache.connect(getattr(one, way), timeout=60) as client:
        client.mset({f"k{n}": n for n in range(1000)})
        assert_duration(lambda: client.wait(1, 200), at_least_s=0.15, below_s=3)
        with pytest.raises(shmcache.errors.CommandFailed, match="negative"):
            client.wait(1, -1)
        with ThreadPoolExecutor(1) as pool:
            waiting = pool.submit(client.wait, 1, 0)
            with running_instance(replica_of=one.tcp) as two, shmcache.connect(two.url) as reader:
                assert (waiting.result(), reader.dbsize()) == (1, 1000)


@pytest.mark.slow
def test_a_shard_without_any_record_keeps_nobody_waiting():
    """Its log is empty, and a replica acknowledges nothing of it."""
    with pair({"workers": 2}, {"workers": 1}) as (one, _), shmcache.connect(one.url, ack=1, ack_timeout=30, timeout=60) as client:
        assert client.delete("missing") == 0
        assert client.wait(1, 30_000) == 1
        client.set("k", 1)
        assert client.wait(1, 30_000) == 1


@pytest.mark.slow
def test_writes_are_refused_without_enough_replicas():
    with primary(min_replicas_to_write=1) as one, shmcache.connect(one.url) as client:
        with pytest.raises(NotEnoughReplicas):
            client.set("k", "v")
        assert client.get("k") is None
        with replica(one):
            assert wait_until(lambda: _set(client, NotEnoughReplicas))


def _set(client: shmcache.Client, refusal: type[Exception]) -> bool:
    try:
        return bool(client.set("k", "v"))
    except refusal:
        return False


@pytest.mark.slow
def test_a_read_that_must_not_be_stale():
    """A replica that hears nothing refuses it, on the host and through its router; a plain read goes on."""
    with pair() as (one, two), shmcache.connect(one.url) as client:
        client.set("k", "v")
        wait_caught_up(two)
        for url in (two.url, two.tcp):
            with shmcache.connect(url, max_staleness=1.0) as strict, shmcache.connect(url) as plain:
                wait_until(lambda strict=strict: _get(strict) == b"v", 5)
                suspend(relay_pid(one))
                try:
                    wait_until(lambda strict=strict: _get(strict) is TooStale, 5)
                    assert plain.get("k") == b"v"
                    with pytest.raises(TooStale):
                        strict.mget("k", "l")
                finally:
                    os.kill(one.child_pid("relay"), signal.SIGCONT)
                wait_until(lambda strict=strict: _get(strict) == b"v", 5)


def _get(client: shmcache.Client) -> object:
    try:
        return client.get("k")
    except TooStale:
        return TooStale


@pytest.mark.slow
def test_a_forwarding_replica_takes_writes_and_reads_its_own():
    with primary(workers=2) as one, replica(one, workers=3, forward_writes=True) as two:
        with shmcache.connect(two.url) as local, shmcache.connect(two.tcp) as remote, shmcache.connect(one.url) as at_primary:
            wait_until(lambda: _forwarded(remote), 5)
            for n in range(200):
                local.set(f"k{n}", n)
                assert local.get(f"k{n}") == b"%d" % n, "its own write"
            assert at_primary.get("k5") == b"5"
            assert local.incr("counter") == 1
            assert remote.incr("counter") == 2
            assert at_primary.get("counter") == b"2"


def _forwarded(client: shmcache.Client) -> bool:
    """A router notes within a second that it forwards."""
    try:
        return bool(client.set("probe", 1))
    except ReadOnly:
        return False


def test_hostile_options():
    """What is no option is refused with the batch, and nothing else happens."""
    with running_instance() as one, wire(one.tcp) as plain:
        wrong = ({"ack": "most"}, {"ack_timeout_ms": "x", "ack": 1}, {"max_staleness_ms": b"1"}, {"reply_bytes": float("nan")}, {"after_stamp": 1})
        for front in (b"", b"\x91\x01", b"\xc1", b"\x81\x01\x02", *map(codec.encode_options, wrong)):
            number = plain._request_id = plain._request_id + 1
            head = frames.pack_header(flags=frames.OPTIONS, request_id=number)
            plain.socket.send_multipart([head, front + b"\x91\x93\xa3SET\xa1k\xa1v"])
            _, answer = plain.receive()
            assert isinstance(answer, Exception), (front, answer)
        assert plain.ask(["PING"], ["GET", "k"]) == ["PONG", None]


@pytest.mark.slow
def test_a_write_that_waits_for_acknowledgements_while_its_primary_hands_over_keeps_its_own_answer():
    """It was executed: its client neither asks the successor, nor is it told READONLY, but how many replicas have it."""
    options = {"relay_listen": "tcp://127.0.0.1:0", "forward_writes": True}
    with primary(**options) as one, replica(one, **options) as two, replica(one) as three, stopped(relay_pid(three)):
        held: list[object] = []

        def hold() -> None:
            with shmcache.connect(one.url, ack=2, ack_timeout=7, timeout=60) as patient:
                try:
                    held.append(patient.incr("held"))
                except shmcache.ShmcacheError as error:
                    held.append(error)

        thread = threading.Thread(target=hold)
        thread.start()
        with shmcache.connect(two.url) as reader:
            wait_until(lambda: reader.get("held") == b"1", 5)
            relay_call(one.name, "switchover", {"to": two.name}, 10)
            assert not held
            thread.join()
            assert isinstance(held[0], NotReplicated), held
            assert held[0].acknowledged < held[0].needed == 2
            assert reader.get("held") == b"1"
