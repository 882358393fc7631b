"""A client names the cause also if the server closes the connection before it has sent its mechanism."""

import contextlib
import select
import socket
import socketserver
import threading

import pytest

import shmcache
from shmcache.errors import NotAuthorized
from tests.security.test_curve import ask_async

VERSION_BYTES = 11


@contextlib.contextmanager
def hasty_server(mechanism):
    """Does always what libzmq does when the client's greeting arrives first."""
    greeting = b"\xff" + bytes(8) + b"\x7f\x03\x01" + mechanism.ljust(52, b"\0")

    class Handler(socketserver.BaseRequestHandler):
        def handle(self):
            self.request.sendall(greeting[:VERSION_BYTES])
            self.request.recv(VERSION_BYTES, socket.MSG_WAITALL)
            if not select.select([self.request], [], [], 0.1)[0]:
                self.request.sendall(greeting[VERSION_BYTES:])

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            yield f"tcp://127.0.0.1:{server.server_address[1]}"
        finally:
            server.shutdown()


@pytest.mark.parametrize("ask", [shmcache.connect, ask_async])
def test_a_plain_client_at_a_curve_port(ask):
    with hasty_server(b"CURVE") as url, pytest.raises(NotAuthorized, match="requires CURVE"):
        ask(url)


@pytest.mark.parametrize("ask", [shmcache.connect, ask_async])
def test_a_client_with_keys_at_a_plain_port(ask, keys):
    with hasty_server(b"NULL") as url, pytest.raises(NotAuthorized, match="does not use CURVE"):
        ask(url, **keys.of_client())
