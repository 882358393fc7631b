"""What a connection may send before anybody knows who it is: every ZeroMQ socket that listens cuts it off early."""

import socket
import struct
import time
from collections.abc import Iterator
from contextlib import suppress

import pytest

import shmcache
from shmcache.limits import HANDSHAKE_BYTES_MAX
from shmcache.server.hub.listener import FRAME_BYTES_MAX
from tests.replication.pairs import status
from tests.security.conftest import Keys
from tests.support.instance import RunningInstance, running_instance

MANY = 64 << 20


@pytest.fixture(scope="module", params=["off", "on"])
def instance(request: pytest.FixtureRequest, keys: Keys) -> Iterator[RunningInstance]:
    secured = keys.of_server if request.param == "on" else {}
    with running_instance(curve=request.param, relay_listen="tcp://127.0.0.1:0", channels=True, message_size="1GB", **secured) as found:
        yield found


def taken(endpoint: str, mechanism: bytes, size: int) -> int:
    """Bytes of one large frame that a port takes before it ends the connection; it is MANY if it does not."""
    host, _, port = endpoint.removeprefix("tcp://").rpartition(":")
    with socket.create_connection((host, int(port)), 5) as stranger:
        stranger.sendall(b"\xff" + bytes(8) + b"\x7f\x03\x00" + mechanism.ljust(20, b"\0") + bytes(32))
        stranger.sendall(b"\x02" + struct.pack(">Q", size))
        sent = 0
        with suppress(ConnectionError):
            while sent < MANY:
                sent += stranger.send(bytes(1 << 16))
                # A network is no faster than this.
                time.sleep(0.0001)
        return sent


@pytest.mark.slow_after_first
def test_a_large_first_frame(instance: RunningInstance, keys: Keys) -> None:
    """The relay takes only small messages. Router and hub take large ones, but not from a client without a key."""
    is_secured = instance.options["curve"] == "on"
    mechanism = b"CURVE" if is_secured else b"NULL"
    relay, snapshot = status(instance), instance.snapshot()
    ports = [relay["relay"], relay["log"], *(each for each in snapshot.hub_endpoints if each.startswith("tcp:"))]
    assert len(ports) == 4
    if is_secured:
        ports.append(instance.tcp)
    for endpoint in ports:
        size = FRAME_BYTES_MAX + 1 if endpoint == ports[2] and not is_secured else MANY
        assert taken(endpoint, mechanism, size) < MANY // 2, endpoint


@pytest.mark.slow_after_first
def test_large_requests_with_a_key(instance: RunningInstance, keys: Keys) -> None:
    """They are not taken for such a frame."""
    arguments = keys.of_client() if instance.options["curve"] == "on" else {}
    value = bytes(100 * HANDSHAKE_BYTES_MAX)
    for _ in range(3):
        with shmcache.connect(instance.tcp, timeout=20, **arguments) as client:
            assert client.set("k", value)
            assert client.get("k") == value
