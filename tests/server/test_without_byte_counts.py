"""The server on a kernel whose TCP_INFO counts no bytes, such as gVisor."""

import contextlib
import socket
from types import SimpleNamespace

import pytest
import zmq

import shmcache
from shmcache.limits import HANDSHAKE_MS_MAX
from shmcache.protocol.wire import control
from shmcache.server.common.network import sockets
from tests.pubsub.test_sizes import FLOOD, MB, WAIT_S, receives, subscribed
from tests.support.instance import running_instance, wait_until
from tests.support.tiers import scaled

from .test_other_hosts import with_faked

FAKE = """
import errno, fcntl, socket, termios
get, control = socket.socket.getsockopt, fcntl.ioctl
def getsockopt(self, *what):
    found = get(self, *what)
    return bytes(len(found[:{length}])) if what[:2] == (6, socket.TCP_INFO) else found
def ioctl(of, request, *rest):
    if request == termios.TIOCOUTQ and not {has_queue_size} and of.family != socket.AF_UNIX:
        raise OSError(errno.ENOPROTOOPT, "")
    return control(of, request, *rest)
socket.socket.getsockopt, fcntl.ioctl = getsockopt, ioctl
"""
KERNELS = {
    "gVisor": FAKE.format(length=224, has_queue_size=False),
    "zeros": FAKE.format(length=224, has_queue_size=True),
    "short": FAKE.format(length=104, has_queue_size=True),
}


@pytest.mark.slow
@pytest.mark.parametrize("kernel", scaled(["gVisor", "short"], list(KERNELS)))
def test_only_a_stalled_subscriber_is_disconnected_and_clients_are_listed(tmp_path, kernel):
    with contextlib.ExitStack() as stack:
        environment = with_faked(tmp_path, KERNELS[kernel])
        instance = stack.enter_context(running_instance(environment=environment, channels=True))
        children = instance.child_pids()
        client = stack.enter_context(shmcache.connect(instance.tcp, timeout=WAIT_S))
        reading = stack.enter_context(subscribed(instance.tcp, "flood"))
        stalled = stack.enter_context(stack.enter_context(zmq.Context()).socket(zmq.SUB))
        stalled.linger, stalled.rcvhwm, stalled.reconnect_ivl = 0, 1, -1
        stalled.connect([one for one in instance.snapshot().hub_endpoints if one.startswith("tcp:")][1])
        stalled.subscribe(b"cflood\0")
        wait_until(lambda: client.pubsub_numsub("flood") == [(b"flood", 2)], WAIT_S)
        for data in [bytes(MB)] * FLOOD:
            client.publish("flood", data)
            assert receives(reading, data)
        wait_until(lambda: client.pubsub_numsub("flood") == [(b"flood", 1)], WAIT_S)
        assert instance.log().count("its queue is over the limit") == 1
        router = next(one for one in instance.snapshot().router_endpoints if one.startswith("ipc:"))
        assert control.call(router, "clients", {}, WAIT_S)["tcp"]
        assert instance.child_pids() == children


def test_a_connection_is_not_polled_beyond_its_handshake(monkeypatch):
    clock, polls = SimpleNamespace(monotonic=lambda: now), []
    monkeypatch.setattr(sockets, "time", clock)
    monkeypatch.setattr(socket.socket, "getsockopt", lambda *what: polls.append(now) or bytes(what[-1]))
    handshakes, now = sockets.Handshakes(), 0
    with socket.socket() as connection:
        handshakes.began(connection.fileno())
        for now in range(60):  # noqa: B007
            handshakes.look()
    assert 0 < max(polls) <= HANDSHAKE_MS_MAX / 1000 + 1
