"""The port's I/O threads: order, backpressure and statistics, and what Python changes meanwhile."""

import contextlib
import json
import os
import random
import signal
import socket
import threading
import time

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

import shmcache
from shmcache.cli.bench.common.timing import cpu_time_ns
from shmcache.server.gateway.figures import figures_path
from tests.resp.conftest import Wire, stopped_disk
from tests.resp.replies import read_reply
from tests.resp.test_short_way import ENDS, LAST, random_command, request
from tests.support.instance import running_instance, wait_until
from tests.support.signals import suspend
from tests.support.tiers import scaled
from tests.support.units import A, B

SET, GET = request("SET", "a", "1"), request("GET", "a")


@pytest.fixture(scope="module", params=[1, 3], ids=["one worker", "three workers"])
def server(request):
    """One gateway."""
    with running_instance(workers=request.param, resp="127.0.0.1:0", memory="512MB") as found:
        yield found


def figures(server) -> dict[str, int]:
    with socket.socket(socket.AF_UNIX) as own:
        own.connect(str(figures_path(str(server.folder), server.name, 0)))
        own.sendall(b"\n")
        return json.loads(own.makefile().readline())


def used(wire: Wire, command: bytes = SET, reply: bytes = b"+OK\r\n") -> Wire:
    wire.ask(command, reply)
    return wire


@pytest.fixture(autouse=True)
def alone(request):
    """The connections of the test before are forgotten."""
    if "server" in request.fixturenames:
        server = request.getfixturevalue("server")
        wait_until(lambda: not figures(server)["clients"], 10, "nobody is connected")


@pytest.fixture
def wire(server, alone):
    opened = Wire(server.resp_port)
    yield used(opened)
    opened.close()


@pytest.fixture
def client(server, alone):
    with redis.Redis(port=server.resp_port, retry=Retry(NoBackoff(), 0), decode_responses=True) as found:
        yield found


def test_data_commands_need_no_python(server, wire):
    """The gateway's main thread sleeps through 2,200 commands of all kinds, but for its timers."""
    keys = [f"k{number}" for number in range(9)]
    script = "return redis.call('incr', KEYS[1]) + redis.call('incr', KEYS[2])"
    steps = [
        (("SELECT", 1), b"+OK"),
        (("MSET", *(word for key in keys for word in (key, 1))), b"+OK"),
        (("EVAL", script, 2, "k0", "k1"), b":4"),
        (("WATCH", "k2", "missing"), b"+OK"),
        (("MULTI",), b"+OK"),
        (("DEL", *keys), b"+QUEUED"),
        (("PUBLISH", "news", "x"), b"+QUEUED"),
        (("EXEC",), b"*2\r\n:9\r\n:0"),
        (("RPUSH", "jobs", "x"), b":1"),
        (("BRPOP", "other", "jobs", 0), b"*2\r\n$4\r\njobs\r\n$1\r\nx"),
        (("PING",), b"+PONG"),
    ]
    packet = b"".join(request(*words) for words, _ in steps)
    replies = b"".join(reply + b"\r\n" for _, reply in steps)
    wire.ask(packet, replies)
    gateway = server.child_pid("gateway")
    before = switches(gateway)
    for _ in range(200):
        wire.ask(packet, replies)
    assert switches(gateway) - before < 200


def switches(thread: int) -> int:
    """How often a thread has gone to sleep."""
    with open(f"/proc/{thread}/task/{thread}/status") as lines:
        return next(int(line.split()[1]) for line in lines if line.startswith("voluntary"))


@pytest.mark.slow_after_first
@pytest.mark.parametrize("seed", range(scaled(2, 6)))
@pytest.mark.parametrize("protocol", [2, 3])
def test_any_stream_in_any_pieces_has_the_same_replies(server, seed, protocol):
    """In one piece, and by a connection with tracking, for comparison."""
    rng = random.Random(seed)
    stream = b"".join(random_command(rng) for _ in range(2000)) + request("DISCARD") + ENDS
    expected = replies(server, protocol, [stream], request("CLIENT", "TRACKING", "ON", "OPTIN"))
    pieces = []
    while stream:
        size = rng.choice([1, 7, 60, 500, 5000, 50_000])
        pieces.append(stream[:size])
        stream = stream[size:]
    assert replies(server, protocol, pieces, b"") == expected


def replies(server, protocol: int, pieces: list[bytes], first: bytes) -> bytes:
    """Up to the reply of the last command."""
    wire = Wire(server.resp_port)
    try:
        wire.send(request("HELLO", protocol)).socket.recv(65536)
        wire.ask(first + request("FLUSHALL"), b"+OK\r\n" * (1 + bool(first)))
        if not first:
            used(wire, GET, b"_\r\n" if protocol == 3 else b"$-1\r\n")
        sender = threading.Thread(target=lambda: [wire.send(piece) for piece in pieces])
        sender.start()
        found = b""
        while not found.endswith(LAST):
            data = wire.socket.recv(1 << 20)
            assert data
            found += data
        sender.join()
        return found
    finally:
        wire.close()


def test_a_command_that_comes_in_two_pieces_is_one(server, wire):
    value = b"x" * 30_000
    command = request("SET", "long", value)
    for cut in (1, 3, 9, 20, 100, len(command) - 1):
        wire.send(command[:cut])
        time.sleep(0.01)
        wire.ask(command[cut:], b"+OK\r\n")
    wire.ask(request("GET", "long"), b"$30000\r\n" + value + b"\r\n")
    wire.send(b"*2\r\n$3\r\nGET\r\n$1x\r\n")
    assert b"Protocol error" in wire.rest()


def test_a_client_that_does_not_read_gets_all_when_it_does(server, wire):
    """It holds up nobody."""
    value = b"v" * 500_000
    wire.ask(request("SET", "large", value), b"+OK\r\n")
    used(wire)
    count, other = 40, used(Wire(server.resp_port))
    wire.send(request("GET", "large") * count + SET)
    other.ask(GET, b"$1\r\n1\r\n")
    other.close()
    reply = b"$500000\r\n" + value + b"\r\n"
    assert wire.read(len(reply) * count + 5) == reply * count + b"+OK\r\n"


def test_a_reply_does_not_overtake_those_that_wait_for_their_client(server, client):
    """How much the kernel takes at once depends on the host, so several sizes are tried."""
    value = b"v" * 250_000
    client.mset({"large": value, "a": "1"})
    large, small = b"$250000\r\n" + value + b"\r\n", b"$1\r\n1\r\n"
    for count in range(1, 36, 2):
        wire = Wire(server.resp_port)
        wire.send(request("GET", "large") * count)
        time.sleep(0.02)
        found = wire.send(GET).read(100_000)
        for _ in range(4):
            wire.send(GET)
            time.sleep(0.002)
            found += wire.read(30_000)
        expected = large * count + small * 5
        found += wire.read(len(expected) - len(found))
        wire.close()
        assert found == expected, f"in another order after {count}"


def test_who_looks_at_single_commands_sees_those_behind_his_reply(server, wire, client):
    with client.monitor() as monitor:
        wire.ask(request("SET", "seen", "1"), b"+OK\r\n")
        assert monitor.next_command()["command"] == "SET seen 1"


def test_a_pause_holds_writes(server, wire, client):
    begun = time.monotonic()
    client.client_pause(300, all=False)
    wire.ask(SET, b"+OK\r\n")
    assert time.monotonic() - begun > 0.2


def test_rights_that_are_taken_away_hold_at_once(server, client):
    client.acl_setuser("walter", enabled=True, passwords=["+secret"], commands=["+@all"], keys=["*"])
    wire = Wire(server.resp_port)
    try:
        wire.ask(request("AUTH", "walter", "secret"), b"+OK\r\n")
        used(wire)
        client.acl_setuser(
            "walter", enabled=True, passwords=["+secret"], commands=["+@all", "-set"], keys=["*"]
        )
        assert wire.send(SET).read(7) == b"-NOPERM"
    finally:
        wire.close()
    other = Wire(server.resp_port)
    other.ask(request("AUTH", "walter", "secret"), b"+OK\r\n")
    used(other, GET, b"$1\r\n1\r\n")
    client.acl_deluser("walter")
    assert other.rest() == b""
    other.close()


def test_a_killed_client_is_gone(server, client):
    client.ping()
    wire = Wire(server.resp_port)
    wire.send(request("CLIENT", "ID"))
    number = int(wire.socket.recv(100)[1:-2])
    used(wire)
    before = figures(server)["clients"]
    assert client.client_kill_filter(_id=number) == 1
    assert wire.rest() == b""
    wire.close()
    wait_until(lambda: figures(server)["clients"] == before - 1, 10, "it is forgotten")


def test_clients_and_commands_are_told_as_ever(server, client):
    wire = Wire(server.resp_port)
    wire.ask(request("CLIENT", "SETNAME", "plain"), b"+OK\r\n")
    used(wire)
    client.config_resetstat()
    for _ in range(20):
        wire.ask(SET, b"+OK\r\n")
        wire.ask(GET, b"$1\r\n1\r\n")
    wire.send(request("INCRBY", "a", "x")).socket.recv(1000)
    own = next(one for one in client.client_list() if one["name"] == "plain")
    assert (own["cmd"], own["idle"]) == ("incrby", "0")
    info = client.info("everything")
    assert info["cmdstat_set"]["calls"] == info["cmdstat_get"]["calls"] == 20
    assert info["errorstat_ERR"]["count"] == 1
    assert info["total_commands_processed"] >= 41
    assert info["total_net_input_bytes"] >= 20 * (len(SET) + len(GET))
    wire.close()


def test_who_waits_is_served_before_the_push_is_answered(server, wire):
    waiting = Wire(server.resp_port)
    for number in range(50):
        waiting.send(request("BLPOP", "queue", "0"))
        wait_until(lambda: figures(server)["blocked"], 10, "it waits")
        wire.ask(request("RPUSH", "queue", number), b":1\r\n")
        wire.ask(request("LLEN", "queue"), b":0\r\n")
        expected = request("queue", number)
        assert waiting.read(len(expected)) == expected
    waiting.close()


def test_a_cache_hears_of_a_change_before_its_author(server, wire):
    cache = Wire(server.resp_port)
    read_reply(cache.send(request("HELLO", 3) + request("CLIENT", "TRACKING", "ON")))
    assert read_reply(cache) == "+OK"
    for _ in range(50):
        cache.socket.settimeout(10)
        cache.ask(GET, b"$1\r\n1\r\n")
        wire.ask(SET, b"+OK\r\n")
        cache.socket.setblocking(False)
        assert cache.socket.recv(1000) == b">2\r\n$10\r\ninvalidate\r\n*1\r\n$1\r\na\r\n"
    cache.close()


@pytest.mark.slow
def test_a_killed_worker_loses_nothing_that_was_answered():
    """Each INCR is answered, or told as unknown."""
    with running_instance(workers=2, resp="127.0.0.1:0") as server:
        done = threading.Event()
        counts: dict[str, list[int]] = {}

        def count(key: str) -> None:
            answered = unknown = 0
            with redis.Redis(port=server.resp_port, retry=Retry(NoBackoff(), 0)) as own:
                while not done.is_set():
                    try:
                        own.incr(key)
                        answered += 1
                    except redis.ResponseError as error:
                        assert "OUTCOMEUNKNOWN" in str(error)
                        unknown += 1
            counts[key] = [answered, unknown]

        threads = [threading.Thread(target=count, args=(f"n{number}",)) for number in range(12)]
        for thread in threads:
            thread.start()
        wait_until(lambda: figures(server)["commands"] > 200, 10, "they count")
        for shard in (0, 1, 0):
            server.wait_healed(shard, server.kill_worker(shard))
            goal = figures(server)["commands"] + 200
            wait_until(lambda goal=goal: figures(server)["commands"] > goal, 20, "they go on")
        done.set()
        for thread in threads:
            thread.join()
        with redis.Redis(port=server.resp_port) as client:
            for key, (answered, unknown) in counts.items():
                assert answered <= int(client.get(key)) <= answered + unknown
        assert sum(answered for answered, _ in counts.values()) > 100


def test_reads_are_answered_while_the_worker_stands_still():
    with running_instance(workers=1, resp="127.0.0.1:0") as server:
        wire = used(Wire(server.resp_port))
        worker = server.worker_pid(0)
        suspend(worker)
        try:
            wire.ask(GET * 10, b"$1\r\n1\r\n" * 10)
        finally:
            os.kill(worker, signal.SIGCONT)
        wire.ask(SET, b"+OK\r\n")
        wire.close()


@pytest.mark.slow
def test_who_waits_for_a_reply_is_not_idle(owing):
    with redis.Redis(port=owing.resp_port) as client:
        client.config_set("timeout", 1)
    wire = used(Wire(owing.resp_port))
    with stopped_disk(owing) as written:
        wire.send(request("SET", "slow", "1"))
        written("slow", b"1")
        time.sleep(3.5)
    assert wire.read(5) == b"+OK\r\n"
    assert wire.rest() == b""
    wire.close()


@pytest.mark.slow
def test_a_client_that_rests_keeps_little_memory():
    """A large packet costs nothing when it is answered. The gateway is new: free memory would hide growth."""
    with running_instance(workers=1, resp="127.0.0.1:0") as server, contextlib.ExitStack() as stack:
        stack.enter_context(redis.Redis(port=server.resp_port)).set("a", "1")
        gateway, count = server.child_pid("gateway"), 3000
        wires = [stack.enter_context(contextlib.closing(Wire(server.resp_port))) for _ in range(300)]
        for wire in wires:
            used(wire, GET, b"$1\r\n1\r\n")
        before = own_bytes(gateway)
        for wire in wires:
            wire.ask(GET * count, b"$1\r\n1\r\n" * count)
        assert own_bytes(gateway) - before < len(wires) * 20_000


def own_bytes(pid: int) -> int:
    """Memory that a process shares with nobody."""
    with open(f"/proc/{pid}/status") as lines:
        return next(int(line.split()[1]) * 1024 for line in lines if line.startswith("RssAnon"))


@pytest.mark.slow
def test_a_transaction_whose_worker_dies_in_it_is_told_as_unknown():
    with running_instance(workers=1, resp="127.0.0.1:0") as server:
        with redis.Redis(port=server.resp_port) as client:
            client.sadd("large", *range(200_000))
        wire = used(Wire(server.resp_port))
        steps = [("MULTI",), *[("SORT", "large", "LIMIT", 0, 1)] * 100, ("INCR", "n"), ("EXEC",)]
        worker = server.worker_pid()
        before_ns = cpu_time_ns(worker)
        wire.send(b"".join(request(*step) for step in steps))
        wait_until(lambda: cpu_time_ns(worker) > before_ns + 200_000_000, what="the worker sorts")
        server.kill_worker(0)
        expected = b"+OK\r\n" + b"+QUEUED\r\n" * 101 + b"-OUTCOMEUNKNOWN"
        assert wire.read(len(expected)) == expected
        wire.close()


def test_bytes_are_counted_once(server):
    wire, before = Wire(server.resp_port), figures(server)
    sent = received = 0

    def ask(packet: bytes, reply: bytes) -> None:
        nonlocal sent, received
        wire.ask(packet, reply)
        sent, received = sent + len(packet), received + len(reply)
        now = figures(server)
        assert (now["bytes_in"], now["bytes_out"]) == (
            before["bytes_in"] + sent,
            before["bytes_out"] + received,
        )

    # Each packet ends inside the next command.
    ask(SET + SET[:5], b"+OK\r\n")
    ask(SET[5:] + SET[:5], b"+OK\r\n")
    ask(SET[5:] + request("CLIENT", "SETNAME", "back"), b"+OK\r\n" * 2)
    wire.close()


def test_a_transaction_with_commands_of_the_port_does_not_overtake_an_earlier_one(wire):
    packet = b"MULTI\r\n" + SET + b"EXEC\r\nMULTI\r\nPING\r\nEXEC\r\n"
    wire.ask(packet, b"+OK\r\n+QUEUED\r\n*1\r\n+OK\r\n+OK\r\n+QUEUED\r\n*1\r\n+PONG\r\n")


def test_watch_sees_the_writes_of_its_own_pipeline(wire):
    packet = b"WATCH brief\r\nSET brief 1\r\nDEL brief\r\nMULTI\r\nEXEC\r\n"
    wire.ask(packet, b"+OK\r\n+OK\r\n:1\r\n+OK\r\n*-1\r\n")


def test_a_script_that_reads_nothing_does_not_end_the_tracking_of_a_later_read(wire, client):
    wire.send(b"HELLO 3\r\nCLIENT TRACKING ON\r\n")
    with wire.socket.makefile("rb") as lines:
        assert b"+OK\r\n" in iter(lines.readline, b"")
    wire.ask(request("EVAL", "return 7", 1, "a") + GET, b":7\r\n$1\r\n1\r\n")
    client.set("a", 2)
    wire.ask(b"PING\r\n", b">2\r\n$10\r\ninvalidate\r\n*1\r\n$1\r\na\r\n+PONG\r\n")


def test_the_last_reply_arrives_although_input_is_unread(server):
    wire = Wire(server.resp_port)
    # More than one read takes.
    with contextlib.suppress(ConnectionError):
        wire.send(b"*x\r\n" + b"\n" * 70_000)
    assert wire.rest() == b"-ERR Protocol error: invalid multibulk length\r\n"
    wire.close()


def test_a_fast_sender_is_slowed_down_and_not_closed(wire, client):
    before = client.config_get("client-query-buffer-limit")["client-query-buffer-limit"]
    client.config_set("client-query-buffer-limit", 2 << 20)
    try:
        wire.ask(b"*0\r\n" * (1 << 20) + b"PING\r\n", b"+PONG\r\n")
    finally:
        client.config_set("client-query-buffer-limit", before)


def test_a_slow_reader_of_large_replies_is_not_closed(server, client):
    size, count, step = 4 << 20, 8, 256 << 10
    client.set("large", b"x" * size)
    client.config_set("client-output-buffer-limit", f"normal {2 * size} 0 0")
    try:
        with socket.socket() as own:
            own.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 64 << 10)
            own.settimeout(30)
            own.connect(("127.0.0.1", server.resp_port))
            own.sendall(request("GET", "large") * count)
            total = count * (size + len(b"$%d\r\n\r\n" % size))
            with own.makefile("rb") as replies:
                for at in range(0, total, step):
                    assert len(replies.read(min(step, total - at))) == min(step, total - at)
                    # The gateway has a turn before more is read.
                    client.ping()
    finally:
        client.config_set("client-output-buffer-limit", "normal 0 0 0")
        client.delete("large")


def test_pipelined_scripts_keep_their_order_whichever_keys_they_touch(server):
    """The port sends the first script to all shards at once, and the others shard by shard."""
    declared = "return redis.call('RPUSH', KEYS[1], ARGV[1])"
    others = ["return redis.call('RPUSH', ARGV[2], ARGV[1])", f"KEYS[1] = ARGV[2] {declared}"]
    chance, keys = random.Random(1), [f"ordered{number}" for number in range(6)]
    with redis.Redis(port=server.resp_port, socket_timeout=30) as client:
        for script in (declared, *others):
            client.delete(*keys)
            pipe, expected = client.pipeline(transaction=False), {key: [] for key in keys}
            for number in range(400):
                chosen, (key, hidden) = chance.choice((declared, script)), chance.sample(keys, 2)
                pipe.eval(chosen, 1, key, number, hidden)
                expected[key if chosen == declared else hidden].append(b"%d" % number)
                if number % 20 == 19:
                    pipe.execute()
            assert {key: client.lrange(key, 0, -1) for key in keys} == expected


def test_a_confined_script_does_not_wait_for_another_shard():
    script = "return redis.call('INCR', KEYS[1])"
    with (
        running_instance(workers=3, resp="127.0.0.1:0", worker_timeout=0) as server,
        redis.Redis(port=server.resp_port, socket_timeout=30, single_connection_client=True) as client,
        shmcache.connect(server.url) as local,
    ):
        assert [client.eval(script, 1, key) for key in (A, B)] == [1, 1]
        commands = [("EVAL", script, 1, key) for key in (A, B)]
        suspend(server.worker_pid(2))
        try:
            client.connection.send_packed_command([b"".join(client.connection.pack_commands(commands))])
            wait_until(lambda: local.get(B) == b"2")
        finally:
            os.kill(server.worker_pid(2), signal.SIGCONT)
        assert [client.connection.read_response() for _ in commands] == [2, 2]
