"""How a client gets its connection to a router, and what it does when there is none."""

import contextlib
import socket
import subprocess
import sys
import threading
import time
from types import SimpleNamespace

import pytest

import shmcache
from shmcache.client.routing import explanation
from shmcache.errors import Unavailable
from tests.support.instance import running_instance


def test_a_name_of_the_host() -> None:
    with running_instance() as instance, shmcache.connect(instance.tcp.replace("127.0.0.1", "localhost")) as client:
        assert client.set("k", 1)


@pytest.mark.parametrize("said", [b"", b"-ERR what?\r\n", b"\xff" + bytes(8) + b"\x7f" + b"\x01"])
def test_who_is_no_router_is_waited_for_until_the_timeout(said: bytes) -> None:
    """Silence, another protocol, ZMTP of another century: the error comes in time, and says where."""
    held: list[socket.socket] = []
    is_over = threading.Event()

    def serve() -> None:
        while not is_over.is_set():
            with contextlib.suppress(OSError):
                held.append(server.accept()[0])
                held[-1].sendall(said)

    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(0.01)
        port = server.getsockname()[1]
        thread = threading.Thread(target=serve)
        thread.start()
        began = time.monotonic()
        try:
            with pytest.raises(Unavailable, match=str(port)):
                shmcache.connect(f"tcp://127.0.0.1:{port}", timeout=0.3)
            assert time.monotonic() - began < 5
        finally:
            is_over.set()
            thread.join()
            for one in held:
                one.close()


def test_a_sync_client_does_not_pay_for_importing_asyncio() -> None:
    program = "import sys, shmcache.client.blocking; sys.exit('asyncio' in sys.modules)"
    subprocess.run([sys.executable, "-c", program], check=True)


def test_calls_that_fail_together_wait_for_one_explanation(monkeypatch: pytest.MonkeyPatch) -> None:
    waits: list[float] = []
    monkeypatch.setattr(explanation, "_recent", {}, raising=False)
    monkeypatch.setattr(explanation, "time", SimpleNamespace(monotonic=lambda: sum(waits)), raising=False)
    monkeypatch.setattr(explanation, "_of_port", lambda _place: waits.append(0.2) or "silent")
    assert {explanation.explanation("tcp://127.0.0.1:1") for _ in range(100)} == {"silent"}
    assert len(waits) == 1
