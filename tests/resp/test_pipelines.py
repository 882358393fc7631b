"""Local reads, batched sockets, huge arguments and look-ahead change no reply and no order."""

import contextlib
import errno
import functools
import itertools
import os
import random
import socket
import struct
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from shmcache.protocol.commands import slot_of_key
from tests.support import old_kernel
from tests.support.instance import running_instance, wait_until
from tests.support.real_redis import real_redis
from tests.support.room import total
from tests.support.seeds import run_seed
from tests.support.signals import stopped

OK = "+OK"
ELEMENTS = [b"%0100d" % number for number in range(700)]
"""Too much for a compact collection."""
LARGE = {
    "list": ("RPUSH", *ELEMENTS),
    "set": ("SADD", *ELEMENTS),
    "hash": ("HSET", *(word for element in ELEMENTS for word in (element, 1))),
    "zset": ("ZADD", *(word for element in ELEMENTS for word in (1, element))),
}


def packed(*commands):
    parts = []
    for command in commands:
        words = [word if isinstance(word, bytes) else str(word).encode() for word in command]
        parts += [b"*%d\r\n" % len(words), *(b"$%d\r\n%b\r\n" % (len(word), word) for word in words)]
    return b"".join(parts)


def on(key, command):
    return command[0], key, *command[1:]


class Client:
    """Sends and receives separately, and never retries. A status or an error is its first word, as text."""

    def __init__(self, port):
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=30)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.file = self.socket.makefile("rb")

    def send(self, *commands):
        self.socket.sendall(packed(*commands))

    def reply(self):
        line = self.file.readline()
        assert line, "the server has closed the connection"
        if line[0] in b"+-":
            return line.split()[0].decode()
        number = int(line[1:])
        if line[0] in b":":
            return number
        if number < 0:
            return None
        return self.file.read(number + 2)[:-2] if line[0] in b"$" else self.replies(number)

    def replies(self, count):
        return [self.reply() for _ in range(count)]

    def pipeline(self, *commands):
        self.send(*commands)
        return self.replies(len(commands))

    def __call__(self, *command):
        return self.pipeline(command)[0]

    def frames(self):
        return int(self("INFO", "stats").partition(b"worker_batches:")[2].split()[0])

    def close(self):
        self.file.close()
        self.socket.close()


@pytest.fixture(scope="module")
def server():
    with running_instance(
        workers=3, resp="127.0.0.1:0", resp_threads=1, memory="512MB", log_size="32MB"
    ) as found:
        yield found


@pytest.fixture(scope="module")
def keys(server):
    """One of each shard. A suffix does not change the shard."""
    slots = memoryview(server.snapshot().slots).cast("B").cast("H")
    names = [f"{{{number}}}" for number in range(100)]
    return [next(name for name in names if slots[slot_of_key(name)] == shard) for shard in range(3)]


@pytest.fixture
def connect(server):
    with contextlib.ExitStack() as stack:

        def connect(database=0, port=server.resp_port):
            client = stack.enter_context(contextlib.closing(Client(port)))
            assert client("SELECT", database) == OK
            return client

        assert connect()("FLUSHALL") == OK
        yield connect


# Reads of large collections


def test_large_replies_after_small_ones_stay_within_the_output_limit(connect, keys):
    reader, other, elements = connect(), connect(), [bytes(4000)] * 130
    reader("RPUSH", keys[0], *elements)
    reader.pipeline(*[("LRANGE", keys[0], 0, 0)] * 100)
    setting = other("CONFIG", "GET", "client-output-buffer-limit")
    assert other("CONFIG", "SET", setting[0], "normal 16mb 0 0") == OK
    try:
        reader.send(*[("LRANGE", keys[0], 0, -1)] * 100)
        assert all(reader.reply() == elements for _ in range(100))
    finally:
        assert other("CONFIG", "SET", *setting) == OK


def test_reads_of_large_lists_need_no_frames(connect, keys):
    client = connect()
    client.pipeline(*(("RPUSH", key, *ELEMENTS) for key in keys))
    before = client.frames()
    assert client.pipeline(*(("LRANGE", keys[at % 3], at, at) for at in range(100))) == [
        [one] for one in ELEMENTS[:100]
    ]
    assert client.frames() - before < 3


# Multi-key reads behind writes


@pytest.mark.parametrize("database", [0, 1])
def test_a_cross_shard_read_sees_earlier_writes_without_locking_shards(server, connect, keys, database):
    client = connect(database)
    before = total(server, "cross_commands")
    for value in ELEMENTS[:8]:
        replies = client.pipeline(
            *(("SET", key, value) for key in keys), ("MGET", *keys), ("DEL", keys[1]), ("EXISTS", *keys)
        )
        assert replies == [OK, OK, OK, [value] * 3, 1, 2]
    # A read still goes to the workers if one of them loses its core while it changes its index.
    assert total(server, "cross_commands") - before < 8


def test_alternating_writes_and_cross_shard_reads_share_frames(connect, keys):
    client, commands, expected, values = connect(), [], [], [None] * 3
    for number in range(200):
        values[number % 3] = b"%d" % number
        commands += [("SET", keys[number % 3], number), ("MGET", *keys)]
        expected += [OK, values.copy()]
    assert client.pipeline(*commands) == expected
    # The connection has learned that its waits do not pay.
    before = client.frames()
    for _ in range(10):
        client.pipeline(*commands[:16])
    assert client.frames() - before <= 25


# Many ready connections

IO_URING_SETUP, IO_URING_ENTER = 425, 426
RING_PROBE = f"""
import ctypes
FEATURES, NATIVE_WORKERS = 5, 1 << 9
call, parameters = ctypes.CDLL(None).syscall, (ctypes.c_uint32 * 30)()
ring = call({IO_URING_SETUP}, 32, parameters)
assert ring >= 0 and parameters[FEATURES] & NATIVE_WORKERS
assert call({IO_URING_ENTER}, ring, 0, 0, 0, None, None) == 0
"""


@functools.cache
def host_allows_io_uring():
    return (
        subprocess.run([sys.executable, "-Sc", RING_PROBE], capture_output=True, check=False).returncode == 0
    )


def count_rings(pid):
    count = 0
    for path in Path(f"/proc/{pid}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            count += "io_uring" in os.readlink(path)
    return count


def check_ready_connections(server, connect):
    gateway, value = server.child_pid("gateway"), bytes(range(256)) * 256
    kinds = ["reads", "writes", "half-closed", "reset", "malformed", "cut", "bulk", "quits"] * 6
    clients = [connect(port=server.resp_port) for _ in kinds]
    deaf = connect(port=server.resp_port)
    deaf.pipeline(("SET", "large", value), *(("SET", number, number) for number in range(len(kinds))))
    with stopped(gateway):
        deaf.send(*[("GET", "large")] * 150)
        for number, (kind, client) in enumerate(zip(kinds, clients, strict=True)):
            more = {
                "writes": packed(("INCR", number)),
                "malformed": b"*1\r\n$x\r\n",
                "cut": b"*1\r\n$4\r\nPI",
                "bulk": packed(("ECHO", value[number:20_000])),
                "quits": packed(("QUIT",)),
            }
            client.socket.sendall(packed(("GET", number)) + more.get(kind, b""))
            if kind == "half-closed":
                client.socket.shutdown(socket.SHUT_WR)
            elif kind == "reset":
                client.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                client.close()
    for number, (kind, client) in enumerate(zip(kinds, clients, strict=True)):
        if kind == "reset":
            continue
        assert client.reply() == b"%d" % number, kind
        if kind == "cut":
            client.socket.sendall(b"NG\r\n")
        more = {
            "writes": number + 1,
            "malformed": "-ERR",
            "cut": "+PONG",
            "bulk": value[number:20_000],
            "quits": OK,
        }
        if kind in more:
            assert client.reply() == more[kind], kind
        if kind in ("half-closed", "malformed", "quits"):
            assert client.file.read() == b"", kind
        else:
            assert client("PING") == "+PONG", kind
    assert all(reply == value for reply in deaf.replies(150))


FILTERS = {
    "kills": 1 << 31,
    "none": None,
    "allows": old_kernel.ALLOW,
    "refuses": old_kernel.FAIL | errno.EPERM,
    "refuses only the use": old_kernel.FAIL | errno.EPERM,
}


@pytest.mark.slow_after_first
@pytest.mark.parametrize("seccomp", FILTERS)
def test_connections_that_are_ready_together_get_their_own_replies(connect, seccomp):
    call = IO_URING_ENTER if seccomp == "refuses only the use" else IO_URING_SETUP
    arguments = f"[{call}], {FILTERS[seccomp]}, sys.argv[1:]"
    code = f"import runpy, sys; runpy.run_path({old_kernel.__file__!r})['exec_filtered']({arguments})"
    with running_instance(
        prefix=[sys.executable, "-Sc", code] if FILTERS[seccomp] else [], resp="127.0.0.1:0"
    ) as server:
        # The port opens its ring at its first batch.
        gateway = server.child_pid("gateway")
        before = count_rings(gateway)
        check_ready_connections(server, connect)
        assert count_rings(gateway) - before == (seccomp in ("none", "allows") and host_allows_io_uring())


# Look-ahead

CORRUPT = [
    b"*2\r\n$3\r\nGET\r\n$-5\r\n",
    b"*2\r\n$3\r\nGET\r\n$99999999999999999999\r\n",
    b"*2\r\n$3\r\nGET\r\n:1\r\n",
    b"*x\r\n",
    b"*0\r\n",
    b"*-1\r\n",
    b"\r\n",
    b'GET "open\r\n',
    b"*1\r\n$3\r\nGET\r\n",
    b"*2\r\n$3\r\nGXT\r\n$1\r\na\r\n",
]


@pytest.mark.slow
def test_cut_and_corrupt_pipelines_of_reads_get_the_replies_of_redis(server, connect, redis_server_program):
    pick = random.Random(run_seed())
    names = [
        b"",
        b"\r\n",
        packed(("GET", "k1")),
        b"x" * 200,
        b"y" * 600,
        *(b"k%d" % number for number in range(15)),
    ]
    kinds = [
        ("SET", "text"),
        ("SET", "v" * 300),
        ("HSET", "a", 1),
        ("ZADD", 1.5, "a"),
        ("DEL",),
        LARGE["list"],
    ]
    reads = [
        ("GET",),
        ("get",),
        ("TYPE",),
        ("TTL",),
        ("HGET", "a"),
        ("ZSCORE", "a"),
        ("LRANGE", 1, 1),
        ("MGET", "k1", "k2"),
    ]
    data = [[on(name, pick.choice(kinds)) for name in names] for _ in range(2)]

    def request():
        rare = [pick.choice(CORRUPT), b"GET 'k3'\r\n", packed(("SELECT", pick.randrange(2)))]
        return (
            pick.choice(rare) if pick.random() < 0.06 else packed(on(pick.choice(names), pick.choice(reads)))
        )

    def answer(port, pieces):
        received = b""
        with contextlib.closing(Client(port)) as client:
            with contextlib.suppress(ConnectionError):
                for piece in pieces:
                    client.socket.sendall(piece)
                    # The gateway takes this piece before the next arrives.
                    other("PING")
            with contextlib.suppress(ConnectionError):
                while more := client.socket.recv(1 << 16):
                    received += more
        return received

    other = connect()
    with real_redis(redis_server_program) as original:
        for port, database in itertools.product((server.resp_port, original.port), (0, 1)):
            connect(database, port).pipeline(*data[database])
        for _ in range(150):
            sent = b"".join(request() for _ in range(pick.randrange(1, 80))) + packed(("QUIT",))
            cuts = [0, *sorted(pick.sample(range(len(sent)), pick.randrange(6))), len(sent)]
            pieces = [sent[start:end] for start, end in itertools.pairwise(cuts)]
            assert answer(server.resp_port, pieces) == answer(original.port, [sent]), pieces


@pytest.mark.slow
def test_pipelined_reads_return_whole_values_while_keys_change(connect):
    names, reader, writer = [b"key%d" % number for number in range(40)], connect(), connect()

    def value_of(name, version):
        return b"%b:%d:" % (name, version) * (1, 1, 3, 40, 40, 500, 2)[version % 7]

    def version_of(name, value):
        version = value and int(value.split(b":", 2)[1])
        assert value is None or value == value_of(name, version)
        return version

    def write():
        pick = random.Random(run_seed())
        for version in range(1, 300):
            assert writer("MSET", *(word for name in names for word in (name, value_of(name, version)))) == OK
            if version % 50 == 10:
                # The index grows.
                writer("MSET", *range(6000))
            elif version % 50 == 0:
                writer("FLUSHALL")
            elif pick.random() < 0.2:
                writer("DEL", *pick.sample(names, 20))

    with ThreadPoolExecutor(1) as pool:
        writing, latest = pool.submit(write), 0
        while not writing.done():
            *singles, together = reader.pipeline(*(("GET", name) for name in names), ("MGET", *names))
            snapshot = set(map(version_of, names, together)) - {None}
            versions = [latest, *filter(None, map(version_of, names, singles)), *snapshot]
            assert len(snapshot) <= 1 and versions == sorted(versions)
            latest = versions[-1]
        writing.result()


# Huge arguments


@pytest.fixture(scope="module")
def huge():
    return random.Random(run_seed()).randbytes((4 << 20) + 21)


def check(client, *steps):
    """Pipelines pairs of a command and its reply. A failure prints no huge value."""
    replies = client.pipeline(*(command for command, _ in steps))
    wrong = [(at, repr(reply)[:80]) for at, reply in enumerate(replies) if reply != steps[at][1]]
    assert not wrong


@pytest.mark.parametrize(
    "setup", [("PING",), ("SELECT", 1), ("CLIENT", "TRACKING", "ON", "NOLOOP")], ids=lambda words: words[0]
)
def test_a_huge_value_keeps_its_options_and_its_place(connect, huge, setup):
    client = connect()
    assert client(*setup).startswith("+")
    check(
        client,
        (("SET", "a", "old"), OK),
        (("SET", "a", huge, "GET", "EXAT", 1 << 33), b"old"),
        (("EXPIRETIME", "a"), 1 << 33),
        (("SET", "a", huge[1:], "NX"), None),
        (("SET", "a", huge[2:], "NOTHING"), "-ERR"),
        (("APPEND", "a", "end"), len(huge) + 3),
        (("GET", "a"), huge + b"end"),
    )


@pytest.mark.parametrize("database", [0, 1])
@pytest.mark.parametrize("tag", ["", "{tag}"])
def test_huge_values_among_many_keys(connect, huge, database, tag):
    values = {f"{tag}{number}": b"" for number in range(600)} | {f"{tag}500": huge, f"{tag}550": huge[3:]}
    check(
        connect(database),
        (("MSET", *itertools.chain(*values.items())), OK),
        (("MGET", *values), list(values.values())),
    )


def test_a_huge_value_in_a_transaction_and_a_script(connect, huge):
    check(
        connect(),
        (("MULTI",), OK),
        (("SET", "a", huge), "+QUEUED"),
        (("INCR", "b"), "+QUEUED"),
        (("EXEC",), [OK, 1]),
        (("EVAL", "return redis.call('GET', KEYS[1]) == ARGV[1]", 1, "a", huge), 1),
        (("ECHO", huge), huge),
    )


@pytest.mark.parametrize("database", [0, 1])
def test_a_huge_key_is_refused_and_the_connection_goes_on(connect, huge, database):
    check(
        connect(database),
        (("SET", huge, 1), "-LIMIT"),
        (("GET", huge), None),
        (("INCR", "a"), 1),
        (("DBSIZE",), 1),
    )


def test_several_clients_send_huge_and_small_values_to_one_shard(connect, huge):
    def write(number, client):
        key = f"{{tag}}{number}"
        for value in [huge[number:], huge[number + 1 :]] if number % 2 else ELEMENTS[:100]:
            check(client, (("SET", key, value), OK), (("GET", key), value))

    with ThreadPoolExecutor(8) as pool:
        list(pool.map(write, range(8), [connect() for _ in range(8)]))


@pytest.mark.slow
def test_huge_values_that_a_killed_worker_has_not_taken_are_written_once(server, connect, keys, huge):
    clients, other = [connect(), connect()], connect()

    def commands_begun():
        return other("CLIENT", "LIST").count(b"cmd=append")

    with stopped(server.worker_pid(1)):
        for number, client in enumerate(clients):
            client.send(("APPEND", f"{keys[1]}{number}", huge[number:]))
        wait_until(lambda: commands_begun() == 2)
        generation = server.kill_worker(1)
    server.wait_healed(1, generation)
    for number, client in enumerate(clients):
        assert client.reply() == len(huge) - number
        check(client, (("GET", f"{keys[1]}{number}"), huge[number:]))
