"""PUBLISH in scripts: messages are sent when the script's writes are done, so that subscribers find these; and not at all if they are not."""

from collections.abc import Iterator
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any, Final

import zmq

from ...errors import BadChannel, CommandFailed, LimitExceeded, ResponseError, ShmcacheError, Unavailable
from ...limits import (
    CHANNEL_MESSAGE_BYTES_MAX,
    SCRIPT_PUBLISHED_BYTES_MAX,
    SCRIPT_PUBLISHED_MAX,
    SCRIPT_PUBLISHING_S,
)
from ...protocol import codec, frames
from ...protocol.channels import check_name
from ..common.paths import ipc_endpoint
from ..common.supervisor_requests import ask_supervisor

PUBLISHING: Final = {"PUBLISH": "RECEIVERS", "SPUBLISH": "SHARDRECEIVERS"}
"""Commands, and what asks the hub how many they would reach."""
_BATCH_BYTES: Final = 256 * 1024
_BATCH_MESSAGES: Final = 1_000
Message = tuple[str, bytes, bytes]
"""Command, channel, payload."""


def batches(messages: list[Message]) -> Iterator[list[Message]]:
    """In order, in as few requests as the hub takes gladly."""
    batch: list[Message] = []
    size = 0
    for message in messages:
        more = len(message[1]) + len(message[2])
        if batch and (size + more > _BATCH_BYTES or len(batch) == _BATCH_MESSAGES):
            yield batch
            batch, size = [], 0
        batch.append(message)
        size += more
    if batch:
        yield batch


class Publisher:
    """What one worker's scripts publish."""

    def __init__(self, folder: Path | str, instance: str, log: Any) -> None:
        self._endpoint, self._log = ipc_endpoint(Path(folder), instance, "hub"), log
        self._socket: zmq.Socket[bytes] | None = None
        self._start_hub = partial(ask_supervisor, folder, instance, "start", SCRIPT_PUBLISHING_S, role="hub")
        self._numbers = count(1)
        self._waiting: list[Message] = []
        self._bytes = 0

    def publish(self, name: str, channel: bytes, message: bytes) -> int:
        """How many will receive it, once `send` is called. Raises ResponseError."""
        try:
            check_name(channel)
            if len(message) > CHANNEL_MESSAGE_BYTES_MAX:
                raise LimitExceeded(f"a message of {len(message)} bytes is over the maximum of {CHANNEL_MESSAGE_BYTES_MAX} bytes")
            size = self._bytes + len(channel) + len(message)
            if len(self._waiting) >= SCRIPT_PUBLISHED_MAX or size > SCRIPT_PUBLISHED_BYTES_MAX:
                raise LimitExceeded(f"a script can publish at most {SCRIPT_PUBLISHED_MAX} messages, with {SCRIPT_PUBLISHED_BYTES_MAX} bytes in total")
            (receivers,) = self._ask([("PUBSUB", PUBLISHING[name], channel)])
        except (BadChannel, LimitExceeded) as error:
            raise CommandFailed("ERR", str(error)) from None
        except Unavailable as error:
            raise ResponseError("UNAVAILABLE", str(error)) from None
        if isinstance(receivers, ResponseError):
            raise receivers
        self._waiting.append((name, channel, message))
        self._bytes = size
        return int(receivers)

    def send(self) -> None:
        """Publish what waits."""
        if not self._waiting:
            return
        waiting = self._waiting
        self.forget()
        try:
            results = [result for batch in batches(waiting) for result in self._ask(batch)]
        except ShmcacheError as error:
            results = [error]
        failed = [result for result in results if isinstance(result, ShmcacheError)]
        if failed:
            self._log.warning("messages of a script were not published", messages=len(waiting), reason=str(failed[0]))

    def forget(self) -> None:
        self._waiting, self._bytes = [], 0

    def _ask(self, commands: list[Any]) -> list[Any]:
        """The hub's results. Raises Unavailable, and what it refuses the request with."""
        if not Path(self._endpoint.removeprefix("ipc://")).exists():
            try:
                self._start_hub()
            except ShmcacheError:
                raise Unavailable("pub/sub is turned off on this instance") from None
        if self._socket is None:
            self._socket = zmq.Context.instance().socket(zmq.DEALER)
            self._socket.setsockopt(zmq.LINGER, 0)
            for option in (zmq.SNDTIMEO, zmq.RCVTIMEO):
                self._socket.setsockopt(option, int(SCRIPT_PUBLISHING_S * 1000))
            self._socket.connect(self._endpoint)
        try:
            self._socket.send_multipart([frames.pack_header(request_id=next(self._numbers)), codec.encode_commands(commands)])
            head, payload = self._socket.recv_multipart()
        except zmq.Again:
            # An answer that still comes belongs to nobody.
            self._socket.close()
            self._socket = None
            raise Unavailable(f"the hub did not answer within {SCRIPT_PUBLISHING_S} s") from None
        if frames.unpack_header(head).flags & frames.ERROR:
            raise codec.decode_error(payload)
        return codec.decode_results(payload)
