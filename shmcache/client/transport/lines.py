"""Requests of one call at a time over a line to a worker (protocol/wire/lines.py), or a connection to a router (protocol/wire/zmtp.py), as `channels` has them over a DEALER."""

import time
from collections import deque
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from ..._engine import EngineError, Line, LineGone, is_interrupt, unbundle
from ...errors import NotAuthorized
from ...limits import CLIENT_RETRY_DELAY_MAX_MS
from ...protocol.commands import SlotMap
from ...protocol.wire import frames
from ...protocol.wire.codec import decode_results
from ...protocol.wire.lines import PARKED, SCHEME, Opening
from ...protocol.wire.zmtp import SCHEMES as ZMTP
from ...protocol.wire.zmtp import Dialing
from ..routing.access import Access
from ..routing.endpoints import PROBE, unmarked
from ..routing.exchange import INQUIRY, Deadline, Reply, Target, refusal_of
from .budget import BUDGET

_GONE_PAUSE_S: Final = 0.002
"""Between two looks of a call whose worker has gone: the directory will tell who comes after it.

It doubles: a thousand callers that look so often would leave the supervisor no time to start the next worker."""
_DATA: Final = frozenset({bytes, str, int, list, type(None)})


def has_lines(endpoint: str, access: Access | None) -> bool:
    """Whether requests go there without a socket of ZeroMQ: to workers, and to routers without CURVE."""
    is_plain = access is None or not endpoint.startswith("tcp://")
    return endpoint.startswith(SCHEME) or (is_plain and endpoint.startswith(ZMTP) and not endpoint.endswith(f"?{PROBE}"))


class Sent(NamedTuple):
    """A frame that the native dispatcher has handed over."""

    shard: int
    slot: int
    places: list[int]
    """Of its commands in the pipeline."""
    known: tuple[Target, SlotMap]
    """Where it was sent, and the map that it was planned with."""
    line: Line | None
    number: int
    """0, and no line, if it could not be sent."""
    reply: tuple[bytes, bytes] | None


class Rest:
    """What a `Detour` has left of a call: the first results, and the frames in flight."""

    __slots__ = ("client", "deadline", "done", "sent")

    def __init__(self, detour: tuple[Any, ...], timeout: float) -> None:
        """`detour`: the arguments of the exception, which are not empty."""
        done, sent, until, *pinned = detour
        self.client: Any = pinned[0] if pinned else None
        """The pinned client that has sent the frames, in a cluster of several sets."""
        self.done: list[Any] = done
        self.sent = list(map(Sent._make, sent))
        sent.clear()
        self.deadline = Deadline(until, timeout)

    @property
    def count(self) -> int:
        """The number of commands that are done or in flight."""
        return len(self.done) + sum(len(sent.places) for sent in self.sent)

    def results(self, replies: Sequence[Reply], commands: int) -> list[Any] | None:
        """The raw results of all commands, if these replies complete them without an error."""
        if len(replies) < len(self.sent) or self.count < commands:
            return None
        results = self.done + [None] * (commands - len(self.done))
        places = {sent.number: sent.places for sent in self.sent}
        for header, payload in replies:
            if header[1] & (frames.ERROR | frames.FORWARDED):
                return None
            found, wanted = decode_results(payload), places[frames.request_id_of(header)]
            if len(found) != len(wanted) or not _DATA.issuperset(map(type, found)):
                return None
            for place, result in zip(wanted, found, strict=True):
                results[place] = result
        return results


def answered_by(reply: Reply, inquired: set[int]) -> int:
    """The request that a reply ends; 0 for the reply to one of the inquiries."""
    number = frames.request_id_of(reply.header)
    if number in inquired and reply.payload == INQUIRY:
        return 0
    inquired.discard(number)
    return number


def refusals(line: Line, ends: dict[int, int]) -> list[Reply]:
    """Replies for a line that has ended, to the requests that the worker never took and to parked ones. `ends`: by number, the position behind each."""
    taken, replies = line.taken, []
    for number, end in ends.items():
        if end > taken:
            replies.append(refusal_of(number, "UNAVAILABLE", "the worker exited before it received the request; not executed"))
        elif number & PARKED and line.park_may_have_written(number):
            replies.append(refusal_of(number, "OUTCOMEUNKNOWN", "the worker exited, and may have served the blocked command"))
        elif number & PARKED:
            replies.append(refusal_of(number, "UNAVAILABLE", "the worker exited while the command was blocked; not executed"))
    return replies


class LineChannel:
    """A line to one worker, or router, made when it is used first, and anew when the other side has gone."""

    __slots__ = ("_inquired", "_is_whole", "_line", "_opening", "_pause_s", "_ready", "endpoint", "owed")

    def __init__(self, endpoint: str, line: Line | None = None) -> None:
        self.endpoint = endpoint
        self._line = line
        self._opening: Opening | Dialing | None = None
        self._pause_s = _GONE_PAUSE_S
        self._is_whole = True
        """Whether all of the last request is in the ring."""
        self._ready: deque[Reply] = deque()
        """Refusals of its own, and the rest of a bundle."""
        self._inquired: set[int] = set()
        self.owed: dict[int, int] = {}
        """Requests that are not answered, and where each ends in the line."""

    def expect(self, number: int) -> None:
        """The dispatcher has sent this request."""
        assert self._line is not None
        self.owed[number] = self._line.sent

    @property
    def socket(self) -> int:
        """For a poller: the bell's descriptor, -1 (which is never readable) without a line."""
        return -1 if self._line is None else self._line.fileno()

    @property
    def waits_to_write(self) -> bool:
        """Whether a poller has to wake the caller when the socket is writable, too."""
        return self._line is not None and self._line.waits_to_write

    @property
    def is_opening(self) -> bool:
        return self._opening is not None

    def send(self, number: int, header: bytes, payload: bytes) -> bool:
        if self._line is None and not self._open():
            return False
        assert self._line is not None
        try:
            self._is_whole = self._line.send(header, payload)
        except LineGone:
            self._line = None
            return False
        if payload == INQUIRY and number in self.owed:
            self._inquired.add(number)
        self.owed[number] = self._line.sent
        return True

    def _open(self) -> bool:
        try:
            if self._opening is None:
                self._opening = Opening(self.endpoint, waits=True) if self._is_of_worker else Dialing(unmarked(self.endpoint)[0])
                BUDGET.count_opening(self._opening)
            self._line = self._opening.line()
        except BaseException as error:
            # A handshake that a signal has interrupted cannot go on either.
            self.close()
            if not isinstance(error, OSError | EngineError) or isinstance(error, NotAuthorized) or is_interrupt(error):
                raise
            BUDGET.note_failure()
        if self._line is not None:
            self._opening = None
            self.owed.clear()
        return self._line is not None

    def receive(self, flags: int = 0) -> Reply | None:
        """The next reply; None if there is none within CLIENT_POLL_MS, or with a flag at once."""
        if self._ready:
            return self._next_ready()
        line = self._line
        try:
            found = None if line is None else line.take() if flags else line.wait()
        except LineGone:
            assert line is not None
            self._line = None
            self._ready.extend(refusals(line, self.owed))
            # What it had taken stays owed: the directory tells what to do about that.
            return self._next_ready()
        if found is None:
            if line is None and not flags:
                time.sleep(self._pause_s)
                self._pause_s = min(2 * self._pause_s, CLIENT_RETRY_DELAY_MAX_MS / 1000)
            return None
        self._ready.extend(map(Reply._make, unbundle(*found)))
        return self._next_ready()

    def _next_ready(self) -> Reply | None:
        if not self._ready:
            return None
        reply = self._ready.popleft()
        self.owed.pop(answered_by(reply, self._inquired), None)
        return reply

    @property
    def _is_of_worker(self) -> bool:
        return self.endpoint.startswith(SCHEME)

    @property
    def is_reusable(self) -> bool:
        """To a worker also if a reply is owed, as long as nothing has piled up here: when it comes, the next call throws it away. A connection that does not
        answer may be dead, and a parked command ends only with its line.
        """
        if any(number & PARKED for number in self.owed):
            return False
        return ((self._is_whole and self._is_of_worker) or not self.owed) and not self._ready

    def part(self) -> Line | None:
        """Give the line away, if there is one: it can be used by somebody else."""
        line, self._line = self._line, None
        return line

    def close(self) -> None:
        self._line = None
        if self._opening is not None:
            self._opening.close()
            self._opening = None
