"""Host names resolved in a thread. ZeroMQ would resolve them in its I/O thread, and stall all sockets."""

import socket
import threading

from ...protocol.curve import host_of


class Resolver:
    """Of one tcp endpoint."""

    def __init__(self, endpoint: str) -> None:
        self.endpoint = endpoint
        self.resolved: str | None = None
        """The endpoint with an IP address as its host. The last known one stays while DNS fails."""
        self.is_running = False

    def start(self) -> None:
        """Resolve the name again, unless that is under way."""
        if not self.is_running:
            self.is_running = True
            threading.Thread(target=self._run, name="resolve", daemon=True).start()

    def _run(self) -> None:
        try:
            host, port = host_of(self.endpoint).strip("[]"), self.endpoint.rpartition(":")[2]
            found = [str(one[4][0]) for one in socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)]
            ip = min(found, key=lambda one: ":" in one)
            self.resolved = f"tcp://[{ip}]:{port}" if ":" in ip else f"tcp://{ip}:{port}"
        except (OSError, UnicodeError):
            pass
        finally:
            self.is_running = False
