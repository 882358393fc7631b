"""Clients that say much before they read anything, and those beside them."""

import threading
from pathlib import Path

import pytest
import redis

from tests.resp.conftest import Wire
from tests.support.instance import running_instance, wait_until

LARGE = bytes(1 << 20)


def packed(*words: bytes) -> bytes:
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words)


def test_a_pipeline_that_is_not_read_before_all_of_it_is_sent(instance):
    """More than the gateway keeps of what is not begun: it has to answer on."""
    with redis.Redis(port=instance.resp_port, socket_timeout=30) as client:
        pipe = client.pipeline(transaction=False)
        for _ in range(70):
            pipe.set("large", LARGE).get("large")
        assert pipe.execute() == [True, LARGE] * 70


@pytest.mark.slow_after_first
@pytest.mark.parametrize(
    ("first", "reply"),
    [
        ([b"HELLO 3", b"SUBSCRIBE news"], b">3\r\n$9\r\nsubscribe\r\n$4\r\nnews\r\n:1\r\n"),
        ([b"HELLO 3", b"CLIENT TRACKING ON BCAST"], b"+OK\r\n"),
        ([b"MONITOR"], b"+OK\r\n"),
        ([b"MULTI"], b"+OK\r\n"),
        ([b"SELECT 1"], b"+OK\r\n"),
        ([b"BLPOP awaited 0"], b""),
        ([b"DEBUG SLEEP 0.2"], b"+OK\r\n"),
    ],
    ids=lambda words: words[-1].decode().split()[0] if type(words) is list else "",
)
def test_no_state_of_a_client_stops_it_from_sending(instance, first, reply):
    wire = Wire(instance.resp_port)
    for line in first[:-1]:
        wire.send(line + b"\r\n")
    wire.send(first[-1] + b"\r\n")
    for _ in range(20):
        wire.send(packed(b"ECHO" if first[0] != b"HELLO 3" else b"PING", LARGE))
    if first[0].startswith(b"BLPOP"):
        with redis.Redis(port=instance.resp_port) as other:
            other.rpush("awaited", "x")
        reply = b"*2\r\n$7\r\nawaited\r\n$1\r\nx\r\n"
    found = b""
    while not found.endswith(reply):
        found += wire.read(1)
    if first == [b"MULTI"]:
        wire.ask(packed(b"EXEC"), b"+QUEUED\r\n" * 20 + b"*20\r\n")
    wire.ask(b"", (b"$%d\r\n%b\r\n" % (len(LARGE), LARGE)) * 20)
    wire.close()


def test_who_asks_without_end_and_never_reads_is_closed():
    with running_instance(resp="127.0.0.1:0", resp_output="8MB") as instance:
        wire = Wire(instance.resp_port)
        with redis.Redis(port=instance.resp_port) as client:
            client.set("v", bytes(100_000))
            client.config_set("client-query-buffer-limit", "80mb")
            with pytest.raises(ConnectionError):
                while True:
                    wire.send(b"GET v\r\n" * 100_000)
            assert client.ping()
        wire.close()
        wait_until(lambda: "client closed: its query buffer is over the limit" in instance.log(), 5, "it is logged")


@pytest.mark.parametrize("first", [b"BLPOP nothing 0", b"MULTI"])
def test_what_a_client_sends_ahead_has_a_bound(instance, first):
    with redis.Redis(port=instance.resp_port) as client:
        client.config_set("client-query-buffer-limit", "2mb")
        try:
            wire = Wire(instance.resp_port)
            wire.send(first + b"\r\n")
            with pytest.raises(ConnectionError):
                for _ in range(100):
                    wire.send(packed(b"PING", LARGE))
            wire.close()
        finally:
            client.config_set("client-query-buffer-limit", "1gb")


@pytest.mark.slow
def test_others_have_their_turns(instance):
    """While one client has many requests, large ones among them, another's command takes a few of the loop's turns, not all of the others' time."""
    done = threading.Event()

    def work() -> None:
        with redis.Redis(port=instance.resp_port) as busy:
            pipe = busy.pipeline(transaction=False)
            for number in range(100_000):
                pipe.get(f"k{number}")
            pipe.execute()
        done.set()

    with redis.Redis(port=instance.resp_port) as client:
        client.ping()
        thread = threading.Thread(target=work)
        thread.start()
        answered = 0
        while not done.is_set():
            client.ping()
            answered += 1
        thread.join()
        assert answered > 20


def test_the_last_reply_and_the_end_come_together(instance):
    """Else a pool of connections hands out one that is about to be closed."""
    for _ in range(100):
        wire = Wire(instance.resp_port)
        wire.ask(b"PING\r\n", b"+PONG\r\n")
        wire.ask(b"QUIT\r\n", b"+OK\r\n")
        wire.socket.setblocking(False)
        assert wire.socket.recv(1) == b""
        wire.close()


def test_silent_clients_are_asked_whether_they_are_there(instance):
    """As `tcp-keepalive` says. The kernel shows how long its timer still runs, in hundredths of a second."""

    def seconds_left(wire: Wire) -> int:
        wire.ask(b"PING\r\n", b"+PONG\r\n")
        port = wire.socket.getsockname()[1]
        (row,) = (
            words
            for words in map(str.split, Path("/proc/net/tcp").read_text().splitlines()[1:])
            if words[1].endswith(f":{instance.resp_port:04X}") and words[2].endswith(f":{port:04X}")
        )
        kind, left = row[5].split(":")
        return int(left, 16) // 100 if kind == "02" else 0

    with redis.Redis(port=instance.resp_port) as client:
        assert client.config_get("tcp-keepalive") == {"tcp-keepalive": "300"}
        for seconds in (60, 0, 300):
            client.config_set("tcp-keepalive", seconds)
            wire = Wire(instance.resp_port)
            assert seconds - 30 < wait_until(lambda wire=wire: seconds_left(wire) + 1, 5, "a timer") <= seconds + 1
            wire.close()


def test_limits_of_what_waits_for_a_client(instance):
    option = "client-output-buffer-limit"
    with redis.Redis(port=instance.resp_port) as client:
        before = client.config_get(option)[option]
        assert before == "normal 0 0 0 slave 268435456 67108864 60 pubsub 33554432 8388608 60"
        for wrong in ("normal 0 0", "other 0 0 0", "normal 1x 0 0", "normal 0 0 -1", ""):
            with pytest.raises(redis.ResponseError, match=r"buffer limit configuration|argument"):
                client.config_set(option, wrong)
        client.config_set(option, "pubsub 2mb 0 0 normal 8mb 4mb 0")
        try:
            assert client.config_get(option)[option].endswith("pubsub 2097152 0 0")
            client.set("large", bytes(20_000_000))
            for begin in (b"GET large\r\n", b"SUBSCRIBE flood\r\n"):
                wire = Wire(instance.resp_port)
                wire.send(begin)
                wait_until(lambda: client.publish("flood", LARGE) == 0 and len(client.client_list()) == 1, 10, "it is closed")
                wire.close()
        finally:
            client.config_set(option, before)


def test_thousands_that_begin_to_wait_leave_others_their_turn(instance):
    """Beginning to wait costs more than a command that is answered at once: they do it one after the other, and all of them get there."""
    with redis.Redis(port=instance.resp_port) as client:
        client.ping()
        wires = [Wire(instance.resp_port) for _ in range(500)]
        for number, wire in enumerate(wires):
            wire.send(b"BLPOP awaited%d 0\r\n" % number)
        assert client.ping()
        wait_until(lambda: client.info("clients")["blocked_clients"] == len(wires), 10, "all wait")
        for wire in wires[::2]:
            wire.close()
        wait_until(lambda: client.info("clients")["blocked_clients"] == len(wires) // 2, 10, "those who have gone do not")
        for number in range(1, len(wires), 2):
            client.rpush(f"awaited{number}", "x")
            assert wires[number].read(5) == b"*2\r\n$"
            wires[number].close()
