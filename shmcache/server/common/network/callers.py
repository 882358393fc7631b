"""Which CURVE key a call to the agent or the relay came with."""

from typing import Any

import zmq


class KeyedRouter(zmq.Socket[bytes]):
    """For `Selector`, which receives a message as frames and hands it on at once."""

    key: str = ""
    """The public key of the latest message's sender, as the authenticator names it; empty without CURVE."""

    def recv(self, *arguments: Any, **options: Any) -> Any:
        frame = super().recv(*arguments, **options)
        if self.mechanism == zmq.CURVE and not frame.more:
            self.key = frame.get("User-Id")
        return frame
