"""The options of the writes that the gateway's Python sends."""

from collections.abc import Callable

from ...client.requests.options import RequestOptions
from ...protocol.wire.codec import encode_options


class WriteOptions(RequestOptions):
    """A local worker finds the reply limit in its channel. A forwarded batch has to take it along."""

    _forwards: Callable[[], bool]
    _encoded: bytes

    def __init__(self, reply_bytes: int, forwards: Callable[[], bool]) -> None:
        super().__init__()
        vars(self).update(_forwards=forwards, _encoded=encode_options({"reply_bytes": reply_bytes}))

    @property
    def for_writes(self) -> bytes:
        return self._encoded if self._forwards() else b""
