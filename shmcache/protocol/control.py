"""Control calls: their messages, the checksum that they carry between hosts, and a blocking call."""

import struct
import time
from collections.abc import Callable
from typing import Any, Final

import zmq

from .._engine import crc32c
from ..errors import CacheTimeout, ProtocolError, ResponseError
from . import codec, frames

_CHECKSUM: Final = struct.Struct("<I")


def seal(message: list[bytes]) -> list[bytes]:
    """Append a CRC-32C of header and payload. TCP's own checksum misses some corrupt segments."""
    return [*message, _CHECKSUM.pack(crc32c(message[-1], crc32c(message[-2])))]


def unseal(message: list[bytes]) -> list[bytes] | None:
    """The message without its checksum; None if that is wrong."""
    inner = message[:-1]
    return inner if len(inner) >= 2 and seal(inner)[-1] == message[-1] else None


def request(name: str, arguments: dict[str, Any], request_id: int = 0) -> list[bytes]:
    return [frames.pack_header(frames.CONTROL, request_id=request_id), codec.encode_control(name, arguments)]


def reply(result: Any, request_id: int) -> list[bytes]:
    """`result` may be an exception."""
    if not isinstance(result, Exception):
        return [frames.pack_header(request_id=request_id), codec.encode_results([result])]
    code, text = (result.code, result.message) if isinstance(result, ResponseError) else ("ERR", str(result))
    return [frames.pack_header(frames.ERROR, request_id=request_id), codec.encode_error(code, text)]


def read_reply(message: list[bytes]) -> Any:
    """The result of a control call, or the error that it ended with."""
    try:
        if frames.unpack_header(message[-2]).flags & frames.ERROR:
            return codec.decode_error(message[-1])
        return codec.decode_results(message[-1])[0]
    except (ProtocolError, IndexError) as error:
        return ProtocolError(f"not a reply: {error}")


def call(
    endpoint: str,
    name: str,
    arguments: dict[str, Any],
    timeout_s: float,
    *,
    prepare: Callable[["zmq.Socket[bytes]", str], object] | None = None,
    is_sealed: bool = False,
) -> Any:
    """One call over a connection of its own. `prepare` may secure the socket. Raises ShmcacheError."""
    until = time.monotonic() + timeout_s
    with zmq.Context() as context, context.socket(zmq.DEALER) as socket:
        socket.linger = 0
        if prepare is not None:
            prepare(socket, endpoint)
        socket.connect(endpoint)
        message = request(name, arguments)
        socket.send_multipart(seal(message) if is_sealed else message)
        while (left_s := until - time.monotonic()) > 0 and socket.poll(int(left_s * 1000) + 1):
            found = socket.recv_multipart()
            if (answer := unseal(found) if is_sealed else found) is None:
                continue
            if isinstance(result := read_reply(answer), Exception):
                raise result
            return result
    raise CacheTimeout(f"{endpoint} did not answer within {timeout_s:g} s")
