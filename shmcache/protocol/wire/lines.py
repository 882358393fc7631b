"""How a line begins (docs/internals/protocol.md): a client connects to a worker's plain unix socket and is given the memory of its line.

The socket stays open: each side rings through it when the other sleeps, and its end tells that the other is gone. The memory has no name,
and is sealed, so that no client can take it away from under the worker.
"""

import fcntl
import os
import socket
import struct
from typing import Final

from ... import _engine
from ...limits import CLIENT_POLL_MS, MESSAGE_BYTES_MAX
from ..connections import kernel
from ..connections.descriptors import keep_from_children
from ..connections.plain_sockets import PlainSocket

SCHEME: Final = "line://"
PARKED: Final = 1 << 62
"""Set in the request ids of the Python client's PARK frames, and in no others."""
_OWN: Final = b"\0shmcache."
"""How the names of sockets begin by which the instance's own processes ask for a line that they cannot do without."""
_PEER: Final = _OWN + b"worker."
_ROUTER: Final = _OWN + b"router."
_PEER_PID: Final = struct.Struct("@i")
"""The first field of the kernel's struct ucred."""
_SEALS: Final = kernel.F_SEAL_SHRINK | kernel.F_SEAL_GROW | kernel.F_SEAL_SEAL


def _timeout(ms: int) -> bytes:
    """The kernel's timeout of a blocking call (struct timeval)."""
    return struct.pack("@ll", 0, ms * 1000)


def line_endpoint(ipc_endpoint: str) -> str:
    """Where a worker takes lines, beside its ZeroMQ socket."""
    return SCHEME + ipc_endpoint.removeprefix("ipc://").removesuffix(".sock") + ".line"


def endpoint_of(endpoint: str, pid: int, generation: int) -> str:
    """One worker's own: a line to its predecessor, which had the same path, must not be taken for one to it. ZeroMQ's (the only one of a server
    without lines) stays as it is: there a connection outlives the worker.
    """
    return f"{endpoint}#{pid}.{generation}" if endpoint.startswith(SCHEME) else endpoint


def same_path(endpoint: str, other: str) -> bool:
    """Whether two endpoints are those of one worker and a successor."""
    return endpoint.partition("#")[0] == other.partition("#")[0]


def _memory(bytes_: int) -> int:
    """The descriptor of a new line's memory."""
    memory = kernel.memfd_create("shmcache-line", kernel.MFD_CLOEXEC | kernel.MFD_ALLOW_SEALING)
    os.ftruncate(memory, bytes_)
    fcntl.fcntl(memory, kernel.F_ADD_SEALS, _SEALS)
    _engine.format_line(memory)
    return memory


def accept_line(listener: socket.socket, lines: _engine.Lines, most: int) -> int | None:
    """Take up the line of a client that has connected; returns its bell's descriptor, see `_engine.Lines.add`. None if there is none.

    Over `most` lines it is closed, unless it is one of the instance's own. Raises OSError if this process or the host has no descriptors or memory left.
    """
    try:
        bell, name = listener.accept()
    except BlockingIOError:
        return None
    with bell:
        is_own, is_peer = (type(name) is bytes and name.startswith(begin) for begin in (_OWN, _PEER))
        if len(lines) >= most and not is_own:
            return None
        bell.setblocking(False)
        memory = _memory(_engine.LARGE_LINE_BYTES if name and not is_peer else _engine.LINE_BYTES)
        try:
            socket.send_fds(bell, [b"\0"], [memory])
            # What clients may send at once has a lower limit: values on their way to another shard are here already.
            return lines.add(memory, bell.fileno(), MESSAGE_BYTES_MAX if is_peer else 0, is_shared=bool(name))
        except (BrokenPipeError, ConnectionResetError):
            # It has given up.
            return None
        finally:
            os.close(memory)


class Opening:
    """A line that a client asks for. The worker may be busy: it is asked once, and waited for in pieces."""

    def __init__(
        self, endpoint: str, *, waits: bool, is_large: bool = False, is_peer: bool = False, is_router: bool = False, open_ms: int = CLIENT_POLL_MS
    ) -> None:
        """`waits`: reading the line's bell waits CLIENT_POLL_MS; if not, it is for an event loop. `is_large`: for a process that speaks for many. `is_peer`: for another worker.
        `is_router`: as `is_large`, for the router. `open_ms`: how long connecting, and `line`, wait at most.

        Raises OSError: nobody listens.
        """
        self._waits = waits
        self._socket = PlainSocket(socket.AF_UNIX)
        try:
            self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, _timeout(open_ms))
            self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDTIMEO, _timeout(open_ms))
            if is_peer or is_router:
                self._socket.bind((_PEER if is_peer else _ROUTER) + os.urandom(8).hex().encode())
            elif is_large:
                # With a name, which the kernel chooses: the worker sees it when it accepts, and need not wait for a word from here.
                self._socket.bind("")
            self._socket.connect(endpoint.removeprefix(SCHEME).partition("#")[0])
        except BaseException:
            self._socket.close()
            raise

    def fileno(self) -> int:
        """Readable when `line` need not wait."""
        return self._socket.fileno()

    @property
    def pid(self) -> int:
        """Of the worker that listens there."""
        return int(_PEER_PID.unpack_from(self._socket.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))[0])

    def _memory(self) -> int | None:
        """The descriptor of the line's memory, None if it has not come within `open_ms`. Raises OSError."""
        try:
            _, memories, _, _ = socket.recv_fds(self._socket, 1, 1)  # type: ignore[arg-type]
        except BlockingIOError:
            return None
        if not memories:
            raise ConnectionResetError("the worker refused a shared-memory channel")
        return memories[0]

    def descriptors(self) -> tuple[int, int] | None:
        """Those of the line's memory and bell, which are the caller's then; as `line`."""
        memory = self._memory()
        if memory is None:
            return None
        self._socket.setblocking(False)
        return memory, self._socket.detach()

    def line(self) -> _engine.Line | None:
        """The line, None if it has not come within `open_ms`. Raises OSError, EngineError: it will not come."""
        memory = self._memory()
        if memory is None:
            return None
        try:
            self._socket.setblocking(self._waits)
            if self._waits:
                # Back to the kernel's timeout: `setblocking` changes only what Python does before a call.
                self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, _timeout(CLIENT_POLL_MS))
            line = _engine.Line(memory, self._socket.fileno(), MESSAGE_BYTES_MAX)
            keep_from_children(line.fileno())
            return line
        finally:
            os.close(memory)
            self._socket.close()

    def close(self) -> None:
        self._socket.close()
