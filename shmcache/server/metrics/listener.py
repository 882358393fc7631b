"""HTTP for a bounded number of connections at a time: the base of the metrics endpoint and of the page."""

import sys
import threading
import time
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from ...errors import ShmcacheError
from ...limits import METRICS_CONNECTION_S_MAX, METRICS_UNACCEPTED_S
from ..common.logs import say_unaccepted
from ..common.network.tcp import bound_socket


class Listener(ThreadingHTTPServer):
    """A thread for each connection. `handle_request` does not wait."""

    daemon_threads = True
    block_on_close = False
    timeout = 0

    def __init__(self, host: str, port: int, handler: type["Handler"], connections_max: int, log: Any) -> None:
        """Listens. Raises OSError."""
        self.log = log
        self._places = threading.BoundedSemaphore(connections_max)
        self.request_queue_size = connections_max
        super().__init__((host, port), handler)

    def server_bind(self) -> None:
        # Not HTTPServer's, which asks the name service for a name that nobody needs.
        self.socket.close()
        self.socket = bound_socket(*self.server_address, shared=False)
        self.server_address = self.socket.getsockname()
        self.server_name, self.server_port = self.server_address[:2]

    def get_request(self) -> Any:
        try:
            return super().get_request()
        except OSError as error:
            say_unaccepted(str(error))
            # Whoever waits there would have this called again at once.
            time.sleep(METRICS_UNACCEPTED_S)
            raise

    def process_request(self, request: Any, client_address: Any) -> None:
        if self._places.acquire(blocking=False):
            super().process_request(request, client_address)
        else:
            self.shutdown_request(request)

    def process_request_thread(self, request: Any, client_address: Any) -> None:
        try:
            super().process_request_thread(request, client_address)
        finally:
            self._places.release()

    def handle_error(self, request: Any, client_address: Any) -> None:
        """A scraper that went away in the middle, mostly."""
        self.log.debug("connection failed", reason=repr(sys.exc_info()[1]))

    def close(self) -> None:
        self.server_close()


class Handler(BaseHTTPRequestHandler):
    server: Listener
    timeout = METRICS_CONNECTION_S_MAX

    def answer(self, status: int, content_type: str, body: bytes, *headers: tuple[str, str]) -> None:
        self.send_response(status)
        for name, value in (("Content-Type", content_type), ("Content-Length", str(len(body))), *headers):
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    def refuse(self, status: int, reason: str, *headers: tuple[str, str]) -> None:
        self.answer(status, "text/plain; charset=utf-8", f"{reason}\n".encode(), *headers)

    def answer_with(self, content_type: str, make_body: Callable[[], bytes]) -> None:
        try:
            body = make_body()
        except ShmcacheError as error:
            self.refuse(503, str(error))
        except Exception:
            self.server.log.exception("no metrics")
            self.refuse(500, "internal error; see the server's log")
        else:
            self.answer(200, content_type, body)

    def version_string(self) -> str:
        return "shmcache"

    def log_message(self, format: str, *args: Any) -> None:
        self.server.log.debug("request", detail=format % args)
