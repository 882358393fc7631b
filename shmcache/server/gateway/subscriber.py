"""The subscriptions of one client."""

from typing import TYPE_CHECKING, Final

from ...errors import LimitExceeded
from ...limits import CHANNEL_SUBSCRIPTIONS_MAX
from ...protocol.channels import CHANNEL, PATTERN, REFUSED, SHARD, topic_of
from .arguments import word
from .feed import matches
from .replies import Push, Several

if TYPE_CHECKING:
    from .connection import Connection

CHANGES: Final = {
    "SUBSCRIBE": CHANNEL,
    "PSUBSCRIBE": PATTERN,
    "SSUBSCRIBE": SHARD,
    "UNSUBSCRIBE": CHANNEL,
    "PUNSUBSCRIBE": PATTERN,
    "SUNSUBSCRIBE": SHARD,
}
"""The commands that change subscriptions, and the kind of names that they take."""


class Subscriber:
    """Names, and what has come for them while a subscription is not answered yet. A listener of the gateway's feed."""

    def __init__(self, client: "Connection") -> None:
        self._client, self._feed = client, client.gateway.feed
        self.topics: dict[bytes, dict[bytes, None]] = {CHANNEL: {}, PATTERN: {}, SHARD: {}}
        """Kind -> names, oldest first."""
        self._held: list[bytes] | None = None

    @property
    def resp(self) -> int:
        return self._client.resp

    @property
    def counts(self) -> tuple[int, int, int]:
        """Channels, patterns, shard channels."""
        return len(self.topics[CHANNEL]), len(self.topics[PATTERN]), len(self.topics[SHARD])

    @property
    def total(self) -> int:
        return sum(self.counts)

    count = total

    def wants(self, channel: bytes) -> bool:
        """Whether it gets the messages of this channel."""
        return any(matches(kind, name, channel) for kind, names in self.topics.items() for name in names)

    async def subscribe(self, kind: bytes, names: list[bytes]) -> None:
        """In force when it returns; messages wait until `release`. Raises ShmcacheError."""
        topics = [topic_of(kind, name) for name in names]
        if self.total + len(names) > CHANNEL_SUBSCRIPTIONS_MAX:
            raise LimitExceeded(f"a client can have at most {CHANNEL_SUBSCRIPTIONS_MAX} subscriptions")
        await self._feed.connect()
        if self._held is None:
            self._held = []
        for name, topic in zip(names, topics, strict=True):
            if name not in self.topics[kind]:
                self.topics[kind][name] = None
                self._feed.add(topic, self)
        if await self._feed.settled(topics[-1]) & REFUSED:
            for name in names:
                self._drop(kind, name)
            raise LimitExceeded("the hub has reached its subscription limit")

    async def unsubscribe(self, kind: bytes, names: list[bytes]) -> None:
        """Out of force when it returns: the hub does not count them any more. Unknown names do not matter."""
        known = [name for name in names if name in self.topics[kind]]
        for name in known:
            self._drop(kind, name)
        if known:
            await self._feed.settled(topic_of(kind, known[-1]))

    def _drop(self, kind: bytes, name: bytes) -> None:
        if self.topics[kind].pop(name, b"") is None:
            self._feed.remove(topic_of(kind, name), self)

    def hear(self, data: bytes) -> None:
        if self._held is not None:
            self._held.append(data)
        elif not self._client.is_closing:
            self._client.push_data(data)

    def release(self) -> None:
        """Hand out what came meanwhile."""
        held, self._held = self._held, None
        if held:
            self._client.push_data(b"".join(held))

    def close(self) -> None:
        """Unsubscribe from all."""
        for kind, names in self.topics.items():
            for name in list(names):
                self._drop(kind, name)


async def change(client: "Connection", args: list[bytes]) -> Several:
    """Carry out one of CHANGES; what the client is told, name by name, with the number that there were then. To be followed by `release`. Raises ShmcacheError."""
    if client.subscriber is None:
        client.subscriber = Subscriber(client)
    subscriber: Subscriber = client.subscriber
    command = word(args[0])
    kind = CHANGES[command]
    now = dict(subscriber.topics[kind])
    others = 0 if kind == SHARD else len(subscriber.topics[PATTERN if kind == CHANNEL else CHANNEL])
    is_new = "UNSUB" not in command
    names = args[1:] or list(now)
    await (subscriber.subscribe if is_new else subscriber.unsubscribe)(kind, names)
    what, told = command.lower().encode(), Several()
    for name in names:
        if is_new:
            now[name] = None
        else:
            now.pop(name, None)
        told.append(Push([what, name, others + len(now)]))
    if not names:
        told.append(Push([what, None, others]))
    client.refresh()
    return told


def release(client: "Connection") -> None:
    """Hand out the messages that came while a client was not told yet of its subscriptions."""
    if client.subscriber is not None:
        client.subscriber.release()
