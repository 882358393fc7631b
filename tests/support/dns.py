"""A name server that can stop answering. It binds port 53, so it belongs in a network namespace."""

import socket
import struct
import threading

_HEADER = struct.Struct("!6H")
_ANSWER_FLAGS, _SERVER_FAILURE, _NO_SUCH_NAME, _TYPE_A = 0x8580, 2, 3, 1
_POINTER_TO_QUESTION = 0xC00C
_HELD_MAX = 1000


class NameServer:
    """Serves the IPv4 `addresses`, by name, until `close` or the end of the process."""

    def __init__(self, own_address: str, addresses: dict[str, str]) -> None:
        self._addresses, self._ignored = addresses, set[str]()
        self.failing = set[str]()
        """These names get SERVFAIL."""
        self._held: list[tuple[bytes, tuple[str, int]]] = []
        self._lock = threading.Lock()
        self._socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self._socket.bind((own_address, 53))
        self._thread = threading.Thread(target=self._serve, daemon=True)
        self._thread.start()

    def close(self) -> None:
        """An empty datagram ends the thread."""
        with self._socket:
            self._socket.sendto(b"", self._socket.getsockname())
            self._thread.join()

    def ignore(self, *hosts: str) -> None:
        """Queries from these addresses get no answer until the next call."""
        with self._lock:
            self._ignored, held, self._held = set(hosts), self._held, []
        for query, sender in held:
            self._socket.sendto(self._answer(query), sender)

    def _serve(self) -> None:
        while True:
            query, sender = self._socket.recvfrom(512)
            if not query:
                return
            with self._lock:
                if sender[0] in self._ignored:
                    self._held = [*self._held[-_HELD_MAX:], (query, sender)]
                    continue
            self._socket.sendto(self._answer(query), sender)

    def _answer(self, query: bytes) -> bytes:
        """RFC 1035, section 4.1."""
        labels, at = [], _HEADER.size
        while length := query[at]:
            labels.append(query[at + 1 : at + 1 + length].decode())
            at += 1 + length
        name, record = ".".join(labels), b""
        address = None if name in self.failing else self._addresses.get(name)
        if address and int.from_bytes(query[at + 1 : at + 3]) == _TYPE_A:
            record = struct.pack("!HHHIH", _POINTER_TO_QUESTION, _TYPE_A, 1, 0, 4) + socket.inet_aton(address)
        flags = _ANSWER_FLAGS | (0 if address else _SERVER_FAILURE if name in self.failing else _NO_SUCH_NAME)
        header = _HEADER.pack(int.from_bytes(query[:2]), flags, 1, bool(record), 0, 0)
        return header + query[_HEADER.size : at + 5] + record
