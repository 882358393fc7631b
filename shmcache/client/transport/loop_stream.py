"""The plain unix socket to the hub of this host (protocol/wire/streams.py) in an asyncio loop, shared by all tasks."""

import asyncio
from typing import Any

from ...errors import ProtocolError
from ...limits import CHANNEL_STREAM_READ_BYTES, MESSAGE_BYTES_MAX
from ...protocol.wire.frames import request_id_of
from ...protocol.wire.streams import REPLY, REQUEST, Records, prefix, split_request
from ..routing.endpoints import UNIX
from ..routing.exchange import Reply, lost
from .streams import HubSocket, connect


class LoopStream:
    """One connection, and who waits for which reply.

    After a break, the next request reconnects.
    """

    def __init__(self, endpoint: str, loop: asyncio.AbstractEventLoop) -> None:
        self._path, self._loop = endpoint.removeprefix(UNIX), loop
        self.waiting: dict[int, Any] = {}
        """By request id what takes the reply by `put`."""
        self._stream: HubSocket | None = None
        self._records = Records(2 * MESSAGE_BYTES_MAX)
        self._unsent = bytearray()

    def send(self, request_id: int, header: bytes, payload: bytes, inbox: Any) -> bool:
        """Send a request, or as much of it as the kernel takes now. False: there is no hub, or it takes nothing."""
        if self._stream is None:
            self._stream = connect(self._path)
            if self._stream is None:
                return False
            self._stream.setblocking(False)
            self._loop.add_reader(self._stream.fileno(), self.drain)
        if len(self._unsent) > MESSAGE_BYTES_MAX:
            return False
        is_first = not self._unsent
        self._unsent += prefix(len(header) + len(payload) + 1, REQUEST) + header + payload
        if is_first:
            self._push()
            if self._stream is None:
                # A record that is not whole is not executed.
                return False
            if self._unsent:
                self._loop.add_writer(self._stream.fileno(), self._push_on)
        self.waiting[request_id] = inbox
        return True

    def _push(self) -> None:
        assert self._stream is not None
        try:
            del self._unsent[: self._stream.send(self._unsent)]
        except BlockingIOError:
            pass
        except OSError:
            self.close()

    def _push_on(self) -> None:
        """The kernel takes more."""
        self._push()
        if not self._unsent and self._stream is not None:
            self._loop.remove_writer(self._stream.fileno())

    def drain(self) -> None:
        """Take the replies that are there."""
        if self._stream is None:
            return
        try:
            data = self._stream.recv(CHANNEL_STREAM_READ_BYTES)
            for kind, body in self._records.feed(data):
                if kind == REPLY:
                    reply = Reply(*split_request(body))
                    inbox = self.waiting.pop(request_id_of(reply.header), None)
                    if inbox is not None:
                        inbox.put(reply)
        except BlockingIOError:
            return
        except (OSError, ProtocolError):
            data = b""
        if not data:
            self.close()

    def close(self) -> None:
        """Give the connection up, and what was not sent."""
        stream, self._stream = self._stream, None
        self._records, self._unsent = Records(2 * MESSAGE_BYTES_MAX), bytearray()
        if stream is not None:
            if not self._loop.is_closed():
                self._loop.remove_reader(stream.fileno())
                self._loop.remove_writer(stream.fileno())
                for number in [*self.waiting]:
                    self.waiting.pop(number).put(lost(number))
            stream.close()
