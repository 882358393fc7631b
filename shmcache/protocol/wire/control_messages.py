"""The requests and replies of control calls. Clients use them without ZeroMQ."""

from typing import Any

from ...errors import ProtocolError, ResponseError
from . import codec, frames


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
