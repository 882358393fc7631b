"""What the clients of this gateway process are subscribed to: one connection to the hub for all of them.

A message comes once, is encoded once for each protocol, and goes to everybody who wants it. The hub counts the clients all the same, for each of them
subscribes to its topics. A slow client holds nobody up: the process is closing it when too much waits for it (`Connection.push_data`).
"""

import asyncio
import os
from typing import TYPE_CHECKING, Any, Final, Protocol

from ...errors import InstanceNotFound, ProtocolError, Unavailable
from ...limits import CHANNEL_CONFIRM_S, MESSAGE_BYTES_MAX
from ...protocol.channels import (
    CHANNEL,
    NONCE_BYTES,
    PATTERN,
    PROBE,
    SHARD,
    Message,
    compile_glob,
    name_of,
    probe_topic,
    unpack_messages,
)
from ...protocol.streams import FRAME, SUBSCRIBE, UNSUBSCRIBE, Records, record, stream_path
from .replies import ENCODERS, Push

if TYPE_CHECKING:
    from .gateway import Gateway

_RECONNECT_S: Final = 0.05
SWITCH_MASTER: Final = b"+switch-master"
"""Sentinel's channel. In a cluster only the gateway announces on it: a published message could send clients to any address."""
_WORDS: Final = {CHANNEL: b"message", SHARD: b"smessage"}


class Listener(Protocol):
    """Somebody who is subscribed."""

    @property
    def resp(self) -> int:
        """The protocol in which messages are wanted."""

    def hear(self, data: bytes) -> None:
        """Messages of one topic, encoded."""


class Feed(asyncio.Protocol):
    """Topics, who wants them, and the stream that brings their messages."""

    def __init__(self, gateway: "Gateway") -> None:
        self._gateway = gateway
        self._listeners: dict[bytes, dict[Listener, None]] = {}
        """By topic."""
        self._probes: dict[bytes, asyncio.Future[int]] = {}
        """Questions that the hub has not answered yet."""
        self._transport: Any = None
        self._connecting: asyncio.Task[None] | None = None
        self._records = Records(2 * MESSAGE_BYTES_MAX)
        self._is_closed = False

    # --- who wants what -----------------------------------------------------------------------------
    async def connect(self) -> None:
        """Have a connection. Raises Unavailable."""
        while self._transport is None:
            if self._connecting is None:
                self._connecting = self._gateway.loop.create_task(self._connect())
            # One that goes away must not take the others' connection with it.
            await asyncio.shield(self._connecting)

    def add(self, topic: bytes, listener: Listener) -> None:
        """In force, and counted, when `settled` has returned."""
        self._listeners.setdefault(topic, {})[listener] = None
        self._send(SUBSCRIBE, topic)

    def remove(self, topic: bytes, listener: Listener) -> None:
        """It hears no more; the hub does not count it any more when `settled` has returned."""
        listeners = self._listeners.get(topic, {})
        if listener in listeners:
            del listeners[listener]
            if not listeners:
                del self._listeners[topic]
            self._send(UNSUBSCRIBE, topic)

    async def settled(self, topic: bytes) -> int:
        """Wait until the hub has taken all that was sent to it so far; what it says of the topic (flags)."""
        probe = probe_topic(os.urandom(NONCE_BYTES), topic)
        answer = self._probes[probe] = self._gateway.loop.create_future()
        self._send(SUBSCRIBE, probe)
        try:
            done, _ = await asyncio.wait([answer], timeout=2 * CHANNEL_CONFIRM_S)
            # Else the hub is being restarted: all topics are sent again by then.
            return answer.result() if done else 0
        finally:
            del self._probes[probe]
            self._send(UNSUBSCRIBE, probe)

    def announce(self, channel: bytes, payload: bytes) -> None:
        """Send a message to the subscribers in this process only."""
        for topic, listeners in list(self._listeners.items()):
            kind, name = topic[:1], name_of(topic)
            if matches(kind, name, channel):
                message = Push([b"pmessage", name, channel, payload] if kind == PATTERN else [b"message", channel, payload])
                for listener in list(listeners):
                    listener.hear(ENCODERS[listener.resp](message))

    def _send(self, kind: int, topic: bytes) -> None:
        if self._transport is not None:
            self._transport.write(record(kind, topic))

    # --- the stream ---------------------------------------------------------------------------------
    async def _connect(self) -> None:
        try:
            endpoints = self._gateway.route.attach().snapshot.hub_endpoints
            if not endpoints:
                raise Unavailable("pub/sub is turned off on this instance (--no-channels)")
            await self._gateway.loop.create_unix_connection(lambda: self, stream_path(endpoints[1]))
        except InstanceNotFound as error:
            raise Unavailable(str(error)) from None
        except OSError as error:
            raise Unavailable(f"the hub does not answer: {error}") from None
        finally:
            self._connecting = None

    def connection_made(self, transport: Any) -> None:
        self._transport = transport
        self._records = Records(2 * MESSAGE_BYTES_MAX)
        for topic, listeners in self._listeners.items():
            for _ in listeners:
                self._send(SUBSCRIBE, topic)
        for probe in self._probes:
            self._send(SUBSCRIBE, probe)
        if self._is_closed:
            transport.abort()

    def connection_lost(self, error: Exception | None) -> None:
        self._transport = None
        if not self._is_closed:
            self._gateway.loop.call_later(_RECONNECT_S, self._reconnect)

    def _reconnect(self) -> None:
        """The hub was restarted: those who are subscribed shall not notice more than a pause."""
        if self._listeners and self._transport is None and self._connecting is None and not self._is_closed:
            self._connecting = self._gateway.loop.create_task(self._connect())
            self._connecting.add_done_callback(self._look_again)

    def _look_again(self, task: "asyncio.Task[None]") -> None:
        if not task.cancelled() and task.exception() is not None:
            self._gateway.loop.call_later(_RECONNECT_S, self._reconnect)

    def data_received(self, data: bytes) -> None:
        # What was published after a client lost a channel is not for it any more.
        self._gateway.guard.keep_up()
        try:
            for kind, body in self._records.feed(data):
                if kind == FRAME:
                    self._take(unpack_messages(body))
        except ProtocolError:
            self._transport.abort()

    def _take(self, messages: list[Message]) -> None:
        """Those of one frame, which are all of one topic."""
        first = messages[0]
        if first.kind == PROBE:
            answer = self._probes.get(first.topic)
            if answer is not None and not answer.done():
                answer.set_result(first.flags)
            return
        if self._gateway.node is not None and first.topic[:1] != SHARD:
            messages = [message for message in messages if message.channel != SWITCH_MASTER]
        encoded: dict[int, bytes] = {}
        for listener in self._listeners.get(first.topic, ()):
            data = encoded.get(listener.resp)
            if data is None:
                data = encoded[listener.resp] = b"".join(ENCODERS[listener.resp](_pushed(message)) for message in messages)
            listener.hear(data)

    def close(self) -> None:
        self._is_closed = True
        if self._connecting is not None:
            self._connecting.cancel()
        if self._transport is not None:
            self._transport.abort()


def matches(kind: bytes, name: bytes, channel: bytes) -> bool:
    """Whether a subscription of this kind and name gets the messages of a channel."""
    return bool(compile_glob(name).fullmatch(channel)) if kind == PATTERN else (kind, name) == (CHANNEL, channel)


def _pushed(message: Message) -> Push:
    kind = message.topic[:1]
    if kind == PATTERN:
        return Push([b"pmessage", name_of(message.topic), message.channel, message.payload])
    return Push([_WORDS[kind], message.channel, message.payload])
