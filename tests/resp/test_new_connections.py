"""Clients that only the port has seen are clients like any other."""

import contextlib
import re

import pytest

from shmcache.server.common.ack_waiters import doorbell_name, first_waiter, port_threads
from tests.support.instance import running_instance, wait_until
from tests.support.library import LocalWire


@pytest.fixture(scope="module")
def threaded():
    with running_instance(workers=2, resp="127.0.0.1:0", resp_threads=3) as found:
        yield found


@pytest.fixture
def connect(threaded):
    with contextlib.ExitStack() as opened:
        yield lambda *first: opened.enter_context(LocalWire(threaded.resp_port, *first, greets=False))


def test_a_handshake_in_the_port_is_that_of_python(connect):
    for version in (2, 3):
        wire = connect()
        first = wire.ask(f"HELLO {version}")
        wire.ask("CLIENT SETINFO lib-name mine")
        assert first == (again := wire.ask("HELLO")) and first.kind == again.kind == "*%"[version - 2]
        assert f"resp={version} lib-name=mine lib-ver=\n".encode() in wire.ask("CLIENT INFO")
    assert connect().ask("CLIENT SETINFO lib-name ü").startswith("-ERR lib-name cannot contain")
    assert connect().ask([b"CLIENT", b"SETINFO", b"a\r\nb", b"c"]) == "-ERR Unrecognized option 'a  b'"
    stats = connect().ask("INFO commandstats").decode()
    assert re.search(r"cmdstat_client\|setinfo:calls=4,.*failed_calls=2", stats) and "hello:calls=4," in stats


def test_they_are_listed_counted_and_killed_on_every_thread(connect):
    operator = connect("CLIENT KILL TYPE normal", "CONFIG RESETSTAT")
    wires = [connect("PING") for _ in range(6)]
    assert b"total_connections_received:6\r" in operator.ask("INFO stats")
    listed = re.findall(r" addr=127.0.0.1:(\d+) ", operator.ask("CLIENT LIST").decode())
    assert listed[1:] == [str(wire.socket.getsockname()[1]) for wire in wires]
    late = connect("PING")
    assert operator.ask("CLIENT KILL TYPE normal") == 7
    assert late.socket.recv(1) == b""


def test_a_new_password_spares_those_that_came_before(connect):
    operator, early = connect(), connect("PING")
    operator.ask("CONFIG SET requirepass secret")
    try:
        assert (early.ask("GET k"), connect().ask("GET k")[:7]) == ("$-1", "-NOAUTH")
        assert connect().ask("HELLO 3").startswith("-NOAUTH")
    finally:
        operator.ask([b"CONFIG", b"SET", b"requirepass", b""])


def test_the_slow_log_names_a_client_that_has_left(threaded, connect):
    operator, addresses = connect("CONFIG SET slowlog-log-slower-than 1000", "SLOWLOG RESET"), []
    for _ in range(30):
        with LocalWire(threaded.resp_port, [b"EVAL", b"for i = 1, 2e6 do end", b"0"], greets=False) as wire:
            addresses.append(b"127.0.0.1:%d" % wire.socket.getsockname()[1])
    named = [entry[4] for entry in operator.ask("SLOWLOG GET 100") if entry[3][0] == b"EVAL"]
    operator.ask("CONFIG SET slowlog-log-slower-than 10000")
    # A thread that is preempted can take a frame for faster than it was.
    assert set(named) - {b""} <= set(addresses) and named.count(b"") < len(named) / 2


def test_hello_follows_the_role(threaded, connect):
    with running_instance(workers=1) as primary:
        operator = connect(f"REPLICAOF 127.0.0.1 {primary.tcp.rpartition(':')[2]}")
        wait_until(lambda: b"slave" in operator.ask("HELLO"), 60)
        assert b"slave" in connect().ask("HELLO 2")
        operator.ask("REPLICAOF NO ONE")
        wait_until(lambda: b"master" in operator.ask("HELLO"), 60)
        assert b"master" in connect().ask("HELLO 2")


@pytest.mark.parametrize(
    ("wanted", "shards", "processes", "threads"),
    [(0, 2, 1, 1), (0, 16, 1, 8), (0, 16, 2, 4), (0, 128, 1, 24), (24, 2, 2, 24), (24, 2, 64, 16)],
)
def test_threads_follow_the_workers_and_have_their_own_doorbells(wanted, shards, processes, threads):
    assert port_threads(wanted, shards, processes) == threads
    waiters = [first_waiter(number, threads) + at for number in range(processes) for at in range(threads)]
    assert len(set(map(doorbell_name, waiters))) == len(waiters) and max(waiters) < 2048
