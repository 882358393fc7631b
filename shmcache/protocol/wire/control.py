"""Control calls: the checksum that their messages carry between hosts, and blocking calls."""

import contextlib
import struct
import time
from collections.abc import Callable, Mapping
from itertools import count
from typing import Any, Final, NamedTuple, TypeVar

import zmq

from ..._engine import crc32c
from ...errors import CacheTimeout
from ...limits import CLIENT_POLL_MS
from ..connections.families import connect
from ..connections.handshake import HandshakeWatch
from ..connections.host_addresses import Unresolved
from . import codec, frames
from .control_messages import read_reply as read_reply
from .control_messages import reply as reply
from .control_messages import request as request

Prepare = Callable[["zmq.Socket[bytes]", str], object]
_Key = TypeVar("_Key")
_CHECKSUM: Final = struct.Struct("<I")


def seal(message: list[bytes]) -> list[bytes]:
    """Append a CRC-32C of header and payload. TCP's own checksum misses some corrupt segments."""
    return [*message, _CHECKSUM.pack(crc32c(message[-1], crc32c(message[-2])))]


def unseal(message: list[bytes]) -> list[bytes] | None:
    """The message without its checksum; None if that is wrong."""
    inner = message[:-1]
    return inner if len(inner) >= 2 and seal(inner)[-1] == message[-1] else None


class Call(NamedTuple):
    endpoint: str
    name: str
    arguments: dict[str, Any]
    slot: int = 0
    """Selects the worker behind a router."""
    lead_us: int = 0
    """For an `ipc://` endpoint: by how much the monotonic clock is ahead in its time namespace."""


class Caller:
    """Blocking calls over one connection for each endpoint. Not for two threads at once."""

    def __init__(
        self, prepare: Prepare | None = None, *, is_sealed: bool = False, is_interactive: bool = False
    ) -> None:
        """`prepare` may secure a socket.

        With `is_interactive`, a call is not executed after its timeout, and refused keys raise NotAuthorized.
        """
        self._prepare, self._is_sealed, self._is_interactive = prepare, is_sealed, is_interactive
        self._context = zmq.Context()
        self._sockets: dict[str, zmq.Socket[bytes]] = {}
        self._watches: dict[str, HandshakeWatch] = {}
        self._request_ids = count(1)

    def call(self, call: Call, timeout_s: float) -> Any:
        """The result. Raises CacheTimeout, or the error that the call ended with."""
        results = self.call_all({0: call}, timeout_s)
        if not results:
            raise CacheTimeout(f"{call.endpoint} did not answer within {timeout_s:g} s")
        if isinstance(results[0], Exception):
            raise results[0]
        return results[0]

    def call_all(self, calls: Mapping[_Key, Call], timeout_s: float) -> dict[_Key, Any]:
        """All at once: the results or errors of those that are answered in time."""
        until, poller = time.monotonic() + timeout_s, zmq.Poller()
        waiting: dict[int, _Key] = {}
        results: dict[_Key, Any] = {}
        for key, one in calls.items():
            try:
                socket, request_id = self._socket(one.endpoint, until), next(self._request_ids)
            except Unresolved as error:
                results[key] = CacheTimeout(f"{one.endpoint} is unreachable: {error.strerror}")
                continue
            until_there = until + one.lead_us / 1e6
            flag, deadline_us = (
                frames.deadline_at(until_there, one.endpoint) if self._is_interactive else (0, 0)
            )
            header = frames.pack_header(frames.CONTROL | flag, one.slot, 0, request_id, deadline_us)
            message = [header, codec.encode_control(one.name, one.arguments)]
            waiting[request_id] = key
            with contextlib.suppress(zmq.Again):
                socket.send_multipart(seal(message) if self._is_sealed else message, zmq.NOBLOCK)
            poller.register(socket, zmq.POLLIN)
        while waiting and (left_s := until - time.monotonic()) > 0:
            for socket, _ in poller.poll(int(min(left_s * 1000 + 1, CLIENT_POLL_MS))):
                found = socket.recv_multipart()
                answer = unseal(found) if self._is_sealed else found
                if answer is not None and (request_id := frames.request_id_of(answer[0])) in waiting:
                    results[waiting.pop(request_id)] = read_reply(answer)
            for request_id, key in list(waiting.items()):
                watch = self._watches.get(calls[key].endpoint)
                if watch is not None and (refusal := watch.refusal()) is not None:
                    results[waiting.pop(request_id)] = refusal
        for key in waiting.values():
            # The successor of a process that has died must not get the old call.
            self.disconnect(calls[key].endpoint)
        return results

    def _socket(self, endpoint: str, until: float) -> "zmq.Socket[bytes]":
        if (socket := self._sockets.get(endpoint)) is not None:
            return socket
        with contextlib.ExitStack() as failed:
            socket = failed.enter_context(self._context.socket(zmq.DEALER))
            socket.linger = 0
            if self._prepare is not None:
                self._prepare(socket, endpoint)
            self._sockets[endpoint] = socket
            failed.callback(self.disconnect, endpoint)
            if self._is_interactive and endpoint.startswith("tcp://"):
                is_secured = socket.get(zmq.MECHANISM) == zmq.CURVE
                self._watches[endpoint] = HandshakeWatch(socket, endpoint, is_secured)
            connect(socket, endpoint, max(0.0, until - time.monotonic()))
            failed.pop_all()
        return socket

    def disconnect(self, endpoint: str) -> None:
        if (watch := self._watches.pop(endpoint, None)) is not None:
            watch.close()
        if (socket := self._sockets.pop(endpoint, None)) is not None:
            socket.close()

    def close(self) -> None:
        for endpoint in list(self._sockets):
            self.disconnect(endpoint)
        self._context.term()


def call(
    endpoint: str,
    name: str,
    arguments: dict[str, Any],
    timeout_s: float,
    *,
    prepare: Prepare | None = None,
    is_sealed: bool = False,
) -> Any:
    """One call over a connection of its own. `prepare` may secure the socket. Raises ShmcacheError."""
    with contextlib.closing(Caller(prepare, is_sealed=is_sealed)) as caller:
        return caller.call(Call(endpoint, name, arguments), timeout_s)
