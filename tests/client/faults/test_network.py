"""While the server lives, a write runs exactly once and returns its true result on any network."""

import contextlib
import functools
import random
import socket
import uuid
from concurrent.futures import ThreadPoolExecutor
from itertools import cycle, product

import pytest

from shmcache.errors import CacheTimeout, Unavailable
from tests.client.faults.proxy import BREAKS, REQUEST_STEPS, SILENCES, SLOWDOWNS, Fault
from tests.client.faults.rig import TCP_KINDS, TIMEOUT_S, check_all, with_forms
from tests.client.faults.writes import FORMS
from tests.support.instance import wait_until
from tests.support.seeds import run_seed
from tests.support.tiers import scaled

pytestmark = pytest.mark.timeout(scaled(180, 900))

TURNS = [(kind, turn) for kind in TCP_KINDS for turn in range(14 if "curve" in kind else 9)]
"""They span the connect, the handshake and the first requests. A call may end before the last ones."""
LOST_REPLY = Fault("before reply", "reset")


def runs_once(servers, kind, faults, name):
    write = servers[kind].write(name)
    is_connected = faults[0].step in REQUEST_STEPS
    with servers[kind].proxied(kind) as (proxy, caller):
        if is_connected:
            caller.warm_up()
        proxy.inject(*faults)
        write.run(caller)
        proxy.release()
        assert proxy.injected or not is_connected
        # A late reply must not be taken for that of the next call.
        assert caller.call(lambda client: client.echo("next")) == b"next"
    assert write.ran_once(), write


@pytest.fixture
def check_faults(servers):
    return functools.partial(check_all, functools.partial(runs_once, servers))


def test_a_write_whose_reply_is_lost_is_not_executed_again(check_faults):
    check_faults(with_forms((kind, [LOST_REPLY]) for kind in TCP_KINDS * scaled(3, 1)))


def test_a_set_whose_reply_is_lost_does_not_undo_a_later_set(servers):
    def check(kind):
        server, write = servers[kind], servers[kind].write("SET")
        with ThreadPoolExecutor(1) as pool, server.proxied(kind) as (proxy, caller):
            proxy.inject(Fault("after request", "pause"), LOST_REPLY)
            call = pool.submit(write.run, caller)
            wait_until(lambda: server.admin.get(write.a), what="the first SET")
            server.admin.set(write.a, "later")
            proxy.released.set()
            call.result()
        assert (write.result, server.admin.get(write.a)) == (True, b"later")

    check_all(check, TCP_KINDS)


@pytest.mark.slow
def test_a_fault_at_each_step_of_a_request(check_faults):
    """Without `--long`, the kinds of connection share the actions of each group among them."""
    names = cycle(FORMS)
    check_faults(
        (kind, [Fault(step, action)], next(names))
        for group in (SILENCES, BREAKS, SLOWDOWNS)
        for (row, step), (column, kind) in product(enumerate(REQUEST_STEPS), enumerate(TCP_KINDS))
        for action in scaled([group[(row + column) % len(group)]], group * 2)
    )


@pytest.mark.slow
def test_a_fault_at_each_step_of_connecting_and_of_the_recovery(check_faults):
    chance = random.Random(run_seed())
    earlier = ([], [LOST_REPLY], [Fault("before request", "strand")])
    choices = list(product(earlier, SILENCES + SLOWDOWNS + BREAKS))
    check_faults(
        (kind, [*faults, Fault(turn, action)], chance.choice(list(FORMS)))
        for kind, turn in TURNS
        for faults, action in chance.sample(choices, scaled(1, 5))
    )


@pytest.mark.slow
def test_concurrent_writes_through_many_broken_connections(servers):
    """Four threads or tasks share each client. With `--long`, 10,000 writes meet 500 breaks."""
    breaks = scaled(4, 125)

    def check(kind):
        chance = random.Random(f"{run_seed()} {kind}")
        writes = []
        with servers[kind].proxied(kind) as (proxy, caller), ThreadPoolExecutor(4) as pool:
            for _ in range(breaks):
                names = chance.choices(["INCR", "transfer", "CHECKSTAMP", "script"], k=20)
                batch = [servers[kind].write(name) for name in names]
                proxy.inject(Fault(chance.choice(REQUEST_STEPS), chance.choice(BREAKS)))
                list(pool.map(lambda write: write.run(caller), batch))
                assert not [write for write in batch if not write.ran_once()]
                writes += batch
            proxy.release()
        assert len(proxy.injected) == breaks
        assert not [write for write in writes if not write.ran_once()]

    check_all(check, TCP_KINDS)


@pytest.mark.slow
def test_calls_succeed_after_a_middlebox_has_forgotten_all_connections(servers):
    def check(kind, reads_first):
        write = servers[kind].write("INCR")
        with servers[kind].proxied(kind) as (proxy, caller):
            check_all(caller.warm_up, [()] * 4)
            proxy.forget_all()
            if reads_first:
                assert caller.call(lambda client: client.get("{a}")) == b"1"
            write.run(caller)
        assert write.ran_once(), write

    check_all(check, product(TCP_KINDS, (True, False)))


@pytest.mark.slow
def test_calls_recover_although_a_handshake_takes_longer_than_their_timeout(servers):
    round_trip_s = 0.1

    def check(kind):
        def read():
            with contextlib.suppress(CacheTimeout, Unavailable):
                return caller.call(lambda client: client.get("{a}", timeout=3 * round_trip_s))

        with servers[kind].proxied(kind) as (proxy, caller):
            caller.warm_up()
            proxy.latency_s = round_trip_s / 2
            proxy.forget_all()
            assert wait_until(read, TIMEOUT_S, "a successful read") == b"1"

    check_all(check, TCP_KINDS)


@pytest.mark.slow
@pytest.mark.parametrize("seconds", scaled([2], [4, 45]))
def test_a_slow_transfer_may_take_its_whole_timeout(servers, seconds):
    """A proxy with a large buffer acknowledges an upload early, so the client sees no bytes move."""
    bytes_per_s = 50_000
    value = random.randbytes(seconds * bytes_per_s)

    def check(kind, way):
        server, key = servers[kind], uuid.uuid4().hex
        buffer_bytes = 128 << 10 if way == "buffered upload" else 8 << 10
        with server.proxied(kind, buffer_bytes, timeout=seconds + TIMEOUT_S) as (proxy, caller):
            caller.warm_up()
            proxy.bytes_per_s = bytes_per_s
            if way == "download":
                server.admin.set(key, value)
                assert caller.call(lambda client: client.get(key)) == value
            else:
                assert caller.call(lambda client: client.append(key, value)) == len(value)
        assert server.log.count(key) == 1

    check_all(check, product(TCP_KINDS, ("download", "upload", "buffered upload")))


@pytest.mark.slow
def test_a_write_that_arrives_after_its_timeout_never_starts(servers):
    def check(kind, step, name):
        write = servers[kind].write(name)
        with servers[kind].proxied(kind) as (proxy, caller):
            caller.warm_up()
            proxy.inject(Fault(step, "pause"))
            caller.time_out(name, write.a, *(["value"] if name == "SET" else []))
            proxy.release()
            caller.warm_up()
        assert write.executions() == [0]

    check_all(check, product(TCP_KINDS, ("before request", "inside request"), ("SET", "INCR")))


def test_a_client_tries_every_address_of_a_name(servers, monkeypatch):
    resolve = socket.getaddrinfo

    def two_addresses(host, *arguments, **options):
        ips = ("127.0.0.2", "127.0.0.1") if host == "two-addresses.test" else (host,)
        return [found for ip in ips for found in resolve(ip, *arguments, **options)]

    def check(kind):
        server, write = servers[kind], servers[kind].write("INCR")
        with server.caller(kind, server.tcp.replace("127.0.0.1", "two-addresses.test")) as caller:
            write.run(caller)
        assert write.ran_once(), write

    monkeypatch.setattr(socket, "getaddrinfo", two_addresses)
    check_all(check, TCP_KINDS)
