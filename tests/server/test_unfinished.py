"""Peers that speak ZMTP by hand, and send frames without ever ending a message."""

import select
import socket
import struct
from collections.abc import Iterator
from pathlib import Path

import pytest

import shmcache
from shmcache.protocol.shm.replication import ReplicationRegion
from tests.support.instance import RunningInstance, running_instance, wait_until

MEGABYTE = 1 << 20


def greeted(endpoint: str) -> socket.socket:
    """A ZMTP 3.0 connection before its handshake."""
    connection = socket.create_connection(("127.0.0.1", int(endpoint.rpartition(":")[2])), timeout=30)
    connection.sendall(b"\xff" + bytes(8) + b"\x7f\x03\x00" + b"NULL".ljust(20, b"\0") + bytes(32))
    return connection


def connected(endpoint: str, kind: bytes) -> socket.socket:
    """One after it, without encryption."""
    connection = greeted(endpoint)
    fields = b"".join(bytes([len(name)]) + name + struct.pack(">I", len(value)) + value for name, value in ((b"Socket-Type", kind), (b"Identity", b"")))
    ready = b"\x05READY" + fields
    connection.sendall(b"\x04" + bytes([len(ready)]) + ready)
    assert connection.recv(1)
    return connection


def resident(pid: int) -> int:
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * 4096


def hoard(connection: socket.socket, frame_bytes: int, count: int) -> int:
    """Send frames of which none is the last; how many were taken before the connection ended."""
    frame = b"\x03" + struct.pack(">Q", frame_bytes) + bytes(frame_bytes)
    # A socket that is closed while its window is full sends no reset.
    poller = select.poll()
    poller.register(connection, select.POLLOUT | select.POLLRDHUP)
    for number in range(count):
        rest = memoryview(frame)
        while rest:
            ((_, events),) = poller.poll(30_000)
            if events != select.POLLOUT:
                return number
            try:
                rest = rest[connection.send(rest) :]
            except ConnectionError:
                return number
    return count


@pytest.fixture(scope="module")
def limited() -> Iterator[RunningInstance]:
    with running_instance(message_size="1MB", relay_listen="tcp://127.0.0.1:0", channels=True) as instance:
        yield instance


@pytest.mark.slow
def test_a_message_without_an_end(limited: RunningInstance) -> None:
    """It is ended, its memory comes back, and clients that send much in whole messages stay."""
    pid = limited.router_pid()
    before = resident(pid)
    with shmcache.connect(limited.tcp) as client, connected(limited.tcp, b"DEALER") as connection:
        client.set("k", b"v" * 900_000)
        assert hoard(connection, MEGABYTE - 100, 2_000) < 2_000
        for _ in range(50):
            client.set("k", b"v" * 900_000)
        wait_until(lambda: resident(pid) < before + 64 * MEGABYTE, what="memory is free")
        assert client.get("k") == b"v" * 900_000
    wait_until(lambda: "larger than --message-size" in limited.log())
    assert limited.router_pid() == pid


@pytest.mark.slow
def test_port_of_the_logs(limited: RunningInstance) -> None:
    """Nobody has more to say there than what to subscribe to, before the handshake and after it."""
    region = ReplicationRegion.open(limited.name)
    identity = region.identity()
    region.close()
    assert identity is not None
    pid = limited.child_pid("relay")
    before = resident(pid)
    with greeted(identity.log_endpoint) as connection:
        connection.sendall(b"\x06" + struct.pack(">Q", MEGABYTE))
        assert hoard(connection, MEGABYTE, 100) < 100
    with connected(identity.log_endpoint, b"SUB") as connection:
        assert hoard(connection, 4_000, 500_000) < 500_000
    wait_until(lambda: resident(pid) < before + 64 * MEGABYTE, what="memory is free")
    assert limited.child_pid("relay") == pid


def test_hub(limited: RunningInstance) -> None:
    """Both of its ports."""
    pid = limited.hub_pid()
    before = resident(pid)
    control, out = (endpoint for endpoint in limited.snapshot().hub_endpoints if endpoint.startswith("tcp:"))
    for endpoint, kind, size in ((control, b"DEALER", 50_000), (out, b"SUB", 500)):
        with connected(endpoint, kind) as connection:
            assert hoard(connection, size, 1_000_000) < 1_000_000
    wait_until(lambda: resident(pid) < before + 64 * MEGABYTE, what="memory is free")
    assert limited.hub_pid() == pid


def test_peers_of_the_first_protocol(limited: RunningInstance) -> None:
    """Their messages say nothing of where they come from."""
    hub = [endpoint for endpoint in limited.snapshot().hub_endpoints if endpoint.startswith("tcp:")]
    children = sorted(limited.child_pids())
    for _ in range(5):
        for endpoint in (limited.tcp, *hub):
            with socket.create_connection(("127.0.0.1", int(endpoint.rpartition(":")[2])), timeout=30) as connection:
                # An identity, then a message.
                connection.sendall(b"\x01\x00" + b"\x04\x00abc")
    with shmcache.connect(limited.tcp) as client:
        assert client.ping()
    assert sorted(limited.child_pids()) == children
