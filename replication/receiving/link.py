"""The connection to one upstream. Its stage is one of these:

    Batch -> Handshake -> Stream
                ^  |        |        A LinkError leads to Down. `close` does so for good.
                |  v        |
                Down <------+

The batch gives the workers their role. Only when they have answered it do the positions describe the data.
"""

from math import inf
from typing import Literal, NamedTuple

from shmcache.limits import AWAY_MS, CLUSTER_LINK_RETRY_MS, LINK_RETRY_MS, LINK_RETRY_MS_MAX

from ..context import Remote
from ..events import Corrupted, PeerEvent, Replied, Unreachable
from ..greeting import LinkError, Refusal, Resync
from ..messages import Locate, Welcome
from ..node import Node
from ..succession.adopting import adopt
from .handshake import Handshake
from .jobs import Batch
from .stream import Stream

State = Literal["resolving", "greeting", "following", "refused", "down"]
"""As the status and the metrics name the stages."""


class Down(NamedTuple):
    retry_at: float
    state: State = "down"


class Link:
    def __init__(self, node: Node, address: str, told: Batch) -> None:
        self._node, self.remote = node, Remote(node.context, address)
        self._stage: Batch | Handshake | Stream | Down = told
        self._handshake = Handshake(node, self.remote)
        self.latest: Stream | None = None
        """The current stream, or the last one."""
        self.failure: type[LinkError] = LinkError
        """Why the last connection ended."""
        self._error, self._ticked_at = "", node.context.now
        self._failures = self._earlier_copies = 0

    @property
    def stream(self) -> Stream | None:
        return self.latest if self.latest is self._stage else None

    @property
    def state(self) -> State:
        if isinstance(self._stage, Handshake) and self._stage.stage != Locate():
            return "greeting"
        return (
            self._stage.state
            if isinstance(self._stage, Down)
            else "following"
            if self.stream
            else "resolving"
        )

    @property
    def last_error(self) -> str:
        return self.stream.sync.last_error or self.stream.last_error if self.stream else self._error

    @property
    def copies(self) -> int:
        """How many syncs of a shard have finished."""
        return self._earlier_copies + (self.latest.sync.finished if self.latest else 0)

    def tick(self, now: float, has_news: bool) -> None:
        stage, away_s, self._ticked_at = self._stage, now - self._ticked_at, now
        if isinstance(stage, (Stream, Handshake)):
            if away_s > AWAY_MS / 1000:
                # What has arrived meanwhile is still unread.
                stage.excuse(away_s)
            try:
                stage.tick(now, has_news)
            except LinkError as error:
                self._go_down(error)
        elif stage.is_done if isinstance(stage, Batch) else now >= stage.retry_at:
            self._stage = self._handshake
            self._handshake.start()

    def on_frame(self, message: bytes) -> bool:
        """Returns whether all that remains to do follows from the workers' replies."""
        try:
            if isinstance(stream := self._stage, Stream):
                stream.on_frame(message)
                return stream.is_steady and not self._node.applier.idle
        except LinkError as error:
            self._go_down(error)
        return False

    def on_event(self, event: PeerEvent) -> None:
        stage = self._stage
        try:
            match event:
                case Replied(_, request_id, result) if isinstance(stage, Stream):
                    stage.on_reply(request_id, result)
                case Replied(_, request_id, result) if isinstance(stage, Handshake):
                    if welcome := stage.on_reply(request_id, result):
                        self._follow(welcome)
                case Corrupted(_, is_slice) if isinstance(stage, Stream):
                    stage.on_corrupt_reply(is_slice=is_slice)
                case Unreachable(_, reason):
                    self.fail(reason)
        except LinkError as error:
            self._go_down(error)

    def fail(self, reason: str) -> None:
        """Give the connection up, if there is one, and try again later."""
        if isinstance(self._stage, (Stream, Handshake)):
            self._go_down(LinkError(reason))

    def retry_if_from(self, node: int) -> None:
        """An active-active peer has returned, and waits for this link."""
        is_closed = self._stage == Down(inf)
        if (
            self.state in ("down", "resolving")
            and not is_closed
            and self.latest
            and self.latest.welcome.node == node
        ):
            self._disconnect(Down(self._node.context.now), self._error)

    def close(self) -> None:
        """Records that the workers already have still count for the positions."""
        self._disconnect(Down(inf), "the role of this instance is changing")

    def _follow(self, welcome: Welcome) -> None:
        node, state = self._node, self._node.state
        must_save = not state.merges and adopt(node, self.remote.address, welcome)
        self._failures, self._earlier_copies = 0, self.copies
        self._stage = self.latest = Stream(node, self.remote, welcome)
        if must_save and not state.is_syncing:
            node.region.count_empty_sync()
        node.splits.remove(self.remote.address, welcome.router or welcome.instance)
        if state.merges:
            node.conflicts.remove(self.remote.address)
            node.peers.follow(self.remote.address, welcome, self.latest.positions)
        else:
            node.conflicts.clear()
            node.arrivals.follow(welcome, self.latest.positions)
            if welcome.epoch != state.epoch:
                state.epoch = welcome.epoch
                node.tell_workers()

    def _go_down(self, error: LinkError) -> None:
        node, self.failure = self._node, type(error)
        if isinstance(error, Resync):
            return self._disconnect(Down(node.context.now), str(error))
        first_ms = CLUSTER_LINK_RETRY_MS if node.settings.in_cluster else LINK_RETRY_MS
        retry_at = node.context.now + min(first_ms << min(self._failures, 8), LINK_RETRY_MS_MAX) / 1000
        self._failures += 1
        self._disconnect(Down(retry_at, "refused" if isinstance(error, Refusal) else "down"), str(error))
        node.arrivals.forget()
        node.context.log.warning(f"link {self.state}", upstream=self.remote.address, reason=str(error))

    def _disconnect(self, down: Down, reason: str) -> None:
        if self.stream is not None:
            self.stream.positions.is_open = False
            self.stream.sync.puller.close()
        self._stage, self._error = down, reason
        self.remote.disconnect()
