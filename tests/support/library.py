"""libshmcache through ctypes, and a connection that uses it as an adapter would."""

import contextlib
import ctypes
import socket
from ctypes import POINTER, c_char_p, c_int, c_size_t, c_uint64, c_void_p

from shmcache.library import PREFIX
from tests.resp.replies import read_reply


class Counts(ctypes.Structure):
    _fields_ = (("local", c_uint64), ("sent", c_uint64), ("reason", c_char_p))


LIBRARY = ctypes.CDLL(str(PREFIX / "lib/libshmcache.so"))
SIGNATURES = {
    "open": (c_void_p,),
    "close": (None, c_void_p),
    "greeting": (c_void_p, POINTER(c_size_t)),
    "attach": (c_int, c_void_p, c_char_p, c_size_t),
    "offer": (c_size_t, c_void_p, c_char_p, c_size_t),
    "take": (c_size_t, c_void_p, c_char_p, c_size_t),
    "sent": (None, c_void_p, c_size_t),
    "received": (None, c_void_p, c_size_t),
    "is_alive": (c_int, c_void_p),
    "get": (c_int, c_void_p, c_char_p, c_size_t, POINTER(c_void_p), POINTER(c_size_t)),
    "stats": (Counts, c_void_p),
}
for _name, (_result, *_arguments) in SIGNATURES.items():
    _function = getattr(LIBRARY, f"shmcache_{_name}")
    _function.restype, _function.argtypes = _result, _arguments

SENT = object()
"""In place of the result of a read that the library has not answered."""


def packed(*commands):
    """Each is a list of bytes, or a text with spaces between its words."""
    lists = (one.encode().split() if isinstance(one, str) else one for one in commands)
    return b"".join(
        b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words)
        for words in lists
    )


class LocalWire(contextlib.AbstractContextManager):
    """With `greets=False`, it is a plain connection."""

    def __init__(self, port, *first, host="127.0.0.1", timeout_s=20, greets=True):
        self.socket = socket.create_connection((host, port), timeout_s)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.handle, self._unread = LIBRARY.shmcache_open(), b""
        try:
            self.is_attached = greets and self.greet()
            for command in first:
                assert not str(reply := self.ask(command)).startswith("-"), reply
        except BaseException:
            self.__exit__()
            raise

    def __exit__(self, *_):
        self.socket.close()
        LIBRARY.shmcache_close(self.handle)
        self.handle = None

    def greet(self):
        length, self.line = c_size_t(), b""
        greeting = LIBRARY.shmcache_greeting(length)
        self.socket.sendall(ctypes.string_at(greeting, length.value))
        while not self.line.endswith(b"\n"):
            self.line += self._receive(1024)
        return bool(LIBRARY.shmcache_attach(self.handle, self.line, len(self.line)))

    @property
    def stats(self):
        return LIBRARY.shmcache_stats(self.handle)

    @property
    def reason(self):
        return self.stats.reason.decode()

    def offer(self, data):
        return LIBRARY.shmcache_offer(self.handle, data, len(data))

    def take(self, room=1 << 16):
        buffer = ctypes.create_string_buffer(room)
        return buffer[: LIBRARY.shmcache_take(self.handle, buffer, room)]

    def send(self, data):
        rest = data[self.offer(data) :]
        self.socket.sendall(rest)
        LIBRARY.shmcache_sent(self.handle, len(rest))
        return self

    def _receive(self, room):
        if not (data := self.socket.recv(room)):
            raise ConnectionResetError
        return data

    def read(self, count):
        while len(self._unread) < count:
            if not (data := self.take()):
                data = self._receive(1 << 16)
                LIBRARY.shmcache_received(self.handle, len(data))
            self._unread += data
        found, self._unread = self._unread[:count], self._unread[count:]
        return found

    def ask(self, command):
        return read_reply(self.send(packed(command)))

    def get(self, key):
        """By `shmcache_get`, which never sends."""
        value, length = c_void_p(), c_size_t()
        if not LIBRARY.shmcache_get(self.handle, key, len(key), value, length):
            return SENT
        return ctypes.string_at(value, length.value) if value else None

    def traced(self, command):
        """The reply, and whether it was local."""
        before = self.stats.local
        return self.ask(command), self.stats.local > before

    def locally(self, command):
        """The local reply. A slow test may have let the permit expire, and the first try then renews it."""
        for _ in range(5):
            reply, is_local = self.traced(command)
            if is_local:
                return reply
        raise AssertionError(f"{command} is not local: {self.reason}")

    def remotely(self, command, reason):
        """The reply to a read that is sent for this reason, also with a permit that is not too old."""
        for _ in range(5):
            reply, is_local = self.traced(command)
            assert not is_local, command
            if reason in self.reason:
                return reply
        raise AssertionError(f"{command} was sent because {self.reason}")
