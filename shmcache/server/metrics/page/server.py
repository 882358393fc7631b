"""The page over HTTP: three static files for anybody on this host, two JSON resources for holders of the token (docs/operations/security.md)."""

import io
import json
import re
import secrets
import socket
import time
from contextlib import suppress
from importlib import resources
from pathlib import Path
from typing import Any, Final

from ....errors import ShmcacheError
from ....limits import METRICS_CONNECTION_S_MAX, PAGE_CONNECTIONS_MAX, PAGE_REQUEST_BYTES_MAX
from ....protocol.shm.directory import Directory
from ...common.gather import Gatherer
from ..listener import Handler, Listener
from .address import HOST, Address, AddressFile
from .data import PageData

_FILES: Final = {"/": ("index.html", "html"), "/page.css": ("page.css", "css"), "/page.js": ("page.js", "javascript")}
_HEADERS: Final = {
    "Content-Security-Policy": "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; "
    "base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "no-referrer",
    "Cache-Control": "no-store",
}
_LOOPBACK: Final = re.compile(r"(localhost|127\.0\.0\.1|\[::1\])(:[0-9]{1,5})?", re.IGNORECASE)
"""With any port: a tunnel may have another one."""
_END_OF_HEAD: Final = re.compile(rb"\n\r?\n")


class PageServer(Listener):
    """Listens at loopback only."""

    def __init__(self, instance: str, folder: Path, port: int, gatherer: Gatherer, log: Any) -> None:
        """Raises OSError, ShmcacheError."""
        # Read now: an upgrade may replace the files while this release still serves the data.
        static = resources.files(__package__) / "static"
        self.files = {path: (f"text/{kind}; charset=utf-8", (static / name).read_bytes()) for path, (name, kind) in _FILES.items()}
        self.data = PageData(instance, gatherer, log)
        self._directory = Directory.open(instance)
        self._file = AddressFile(folder, self._directory.snapshot())
        super().__init__(HOST, port, _Handler, PAGE_CONNECTIONS_MAX, log)
        former = self._file.read()
        self.address = Address(self.server_port, former.token if former else secrets.token_hex(16))
        self._file.write(self.address)

    def service_actions(self) -> None:
        """A cleaner of /tmp may take the file away."""
        with suppress(OSError):
            if not self._file.path.exists():
                self._file.write(self.address)

    def close(self) -> None:
        super().close()
        self.data.close()
        with suppress(OSError, ShmcacheError):
            if self._directory.snapshot().state != "serving":
                self._file.path.unlink()


class _Handler(Handler):
    server: PageServer
    error_content_type = "text/plain; charset=utf-8"
    error_message_format = "%(explain)s\n"

    def handle(self) -> None:
        """One request, bounded in size and time. The library would take 100 lines of 64 KB, a byte at a time."""
        head, until = b"", time.monotonic() + METRICS_CONNECTION_S_MAX
        while not _END_OF_HEAD.search(head):
            if len(head) >= PAGE_REQUEST_BYTES_MAX:
                return self._refuse_size(until)
            if not (data := self._receive(PAGE_REQUEST_BYTES_MAX - len(head), until)):
                return None
            head += data
        self.connection.settimeout(self.timeout)
        self.rfile.close()
        self.rfile = io.BytesIO(head)
        return self.handle_one_request()

    def _receive(self, most: int, until: float) -> bytes:
        if (left_s := until - time.monotonic()) <= 0:
            return b""
        self.connection.settimeout(left_s)
        return bytes(self.connection.recv(most))

    def _refuse_size(self, until: float) -> None:
        self.requestline, self.request_version = "", self.protocol_version
        self.refuse(431, f"a request can have at most {PAGE_REQUEST_BYTES_MAX} bytes")
        # Closing with unread bytes would reset the connection, and the client might lose the answer.
        self.connection.shutdown(socket.SHUT_WR)
        while self._receive(PAGE_REQUEST_BYTES_MAX, until):
            pass

    def parse_request(self) -> bool:
        if not super().parse_request():
            return False
        hosts = self.headers.get_all("Host", [])
        if len(hosts) != 1 or not _LOOPBACK.fullmatch(hosts[0]):
            self.refuse(403, "the page is served as localhost or 127.0.0.1 only")
            return False
        if self.command != "GET":
            self.refuse(405, "the page is read-only", ("Allow", "GET"))
            return False
        return True

    def do_GET(self) -> None:
        path, server = self.path.partition("?")[0], self.server
        resource = {"/data/now": server.data.now, "/data/history": server.data.history}.get(path)
        given = self.headers.get("Authorization", "").encode(errors="replace")
        if path in server.files:
            self.answer(200, *server.files[path])
        elif path == "/favicon.ico":
            self.answer(204, "image/x-icon", b"")
        elif resource is None:
            self.refuse(404, "the page is at /")
        elif not secrets.compare_digest(given, f"Bearer {server.address.token}".encode()):
            self.refuse(401, "`shmcache page` prints the address with its token", ("WWW-Authenticate", "Bearer"))
        else:
            self.answer_with("application/json", lambda: json.dumps(resource(), separators=(",", ":")).encode())

    def end_headers(self) -> None:
        for name, value in _HEADERS.items():
            self.send_header(name, value)
        super().end_headers()
