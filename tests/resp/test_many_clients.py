"""INFO and logins beside many connections."""

import re

import pytest
import redis

from tests.support.instance import running_instance, wait_until
from tests.support.signals import stopped

CROWD = 100


@pytest.fixture(scope="module")
def lone():
    """With one I/O thread, the port reads requests in the order of their arrival."""
    with running_instance(workers=1, resp="127.0.0.1:0") as found:
        yield found


@pytest.fixture
def connect():
    opened = []

    def one(instance):
        opened.append(redis.Connection(port=instance.resp_port, protocol=2, socket_timeout=30))
        opened[-1].connect()
        return opened[-1]

    yield one
    for connection in opened:
        connection.disconnect()


def ask(connection, command):
    connection.send_command(*command.split())
    return connection.read_response()


def field(info, name):
    return int(re.search(rf"\n{name}:(\d+)", info.decode())[1])


def test_waiting_infos_share_a_computation(lone, connect):
    crowd = [connect(lone) for _ in range(CROWD)]
    with stopped(lone.child_pid("gateway")):
        for number, one in enumerate(crowd):
            one.send_command("INFO", *["server"] * (number % 2))
    texts = [one.read_response() for one in crowd]
    assert [b"# Clients" in text for text in texts] == [True, False] * (CROWD // 2)
    assert len({field(text, "server_time_usec") for text in texts}) <= CROWD // 10


def test_info_shows_the_earlier_commands_of_its_caller(lone, connect):
    crowd = [connect(lone) for _ in range(10)]
    for number, one in enumerate(crowd):
        commands = [("INFO",), ("GET", f"missing{number}")] * 10
        one.send_packed_command(one.pack_commands(commands))
    for one in crowd:
        replies = [one.read_response() for _ in range(20)]
        misses = [field(text, "keyspace_misses") for text in replies[::2]]
        assert misses == sorted({*misses})


@pytest.mark.parametrize(
    ("login", "sign"),
    [
        ("AUTH late secret", b"user=late"),
        ("HELLO 2 AUTH late secret", b"user=late"),
        ("CLIENT SETNAME late", b"name=late"),
    ],
)
def test_a_login_overtakes_administrative_commands(lone, connect, login, sign):
    *crowd, late = (connect(lone) for _ in range(30))
    ask(late, "ACL SETUSER late on >secret +@all")
    wait_until(lambda: sign not in ask(late, "CLIENT LIST"))
    with stopped(lone.child_pid("gateway")):
        for one in crowd:
            one.send_command("CLIENT", "LIST")
        late.send_command(*login.split())
    assert sum(sign not in one.read_response() for one in crowd) <= 3


def test_a_command_that_waits_for_its_turn_loses_a_revoked_right(lone, connect):
    first, admin, other = (connect(lone) for _ in range(3))
    ask(admin, "ACL SETUSER brief on nopass +@all")
    ask(other, "AUTH brief any")
    with stopped(lone.child_pid("gateway")):
        # It keeps Python waiting until the port has allowed both other commands.
        first.send_command("CLIENT", "LIST")
        admin.send_command("ACL", "SETUSER", "brief", "-time")
        other.send_command("TIME")
    with pytest.raises(redis.exceptions.NoPermissionError):
        other.read_response()


def test_client_list_and_kill_reach_all_of_many_clients(lone, connect):
    admin, *crowd = (connect(lone) for _ in range(251))
    for one in crowd:
        ask(one, "CLIENT SETNAME crowd")
    assert ask(admin, "CLIENT LIST").count(b"name=crowd") == len(crowd)
    assert ask(admin, "CLIENT KILL NAME crowd") == len(crowd)


def test_the_totals_follow_the_connections_of_all_threads(connect):
    expected = {
        "blocked_clients": 3,
        "total_blocking_keys": 3,
        "pubsub_clients": 1,
        "watching_clients": 2,
        "total_watched_keys": 3,
        "tracking_clients": 1,
        "tracking_total_keys": 2,
        "tracking_total_items": 2,
    }
    with running_instance(workers=2, resp="127.0.0.1:0", resp_threads=2) as instance:
        admin, *crowd = (connect(instance) for _ in range(8))

        def totals():
            info = ask(admin, "INFO")
            return {name: field(info, name) for name in expected}

        waits = ["BLPOP a b 0", "BLPOP b b 0", "BLPOP c 0"]
        others = ["SUBSCRIBE x y", "WATCH u v", "WATCH v w", "CLIENT TRACKING ON"]
        for one, command in zip(crowd, waits + others, strict=True):
            one.send_command(*command.split())
        crowd[-1].send_command("MGET", "s", "t", "t")
        wait_until(lambda: totals() == expected)

        crowd[2].send_command("BLPOP", "a", 0)
        crowd[4].send_command("UNWATCH")
        ask(admin, "RPUSH c element")
        ask(admin, "SET s value")
        expected |= {"total_blocking_keys": 2, "watching_clients": 1, "total_watched_keys": 2}
        expected |= {"tracking_total_keys": 1, "tracking_total_items": 1}
        wait_until(lambda: totals() == expected)

        crowd[5].send_packed_command([b"*2\r\n$4\r\nECHO\r\n$200000\r\n" + bytes(100_000)])
        wait_until(lambda: field(ask(admin, "INFO"), "client_recent_max_input_buffer") >= 100_000)
        for one in crowd:
            one.disconnect()
        wait_until(lambda: not any(totals().values()))
        wait_until(lambda: field(ask(admin, "INFO"), "mem_clients_normal") < 10_000)
