"""Requests of one call at a time over a line to a worker (protocol/wire/lines.py)."""

import contextlib
from collections import deque
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

from ..._engine import EngineError, Line, LineGone, is_interrupt
from ...errors import NotAuthorized
from ...protocol.commands import SlotMap
from ...protocol.wire import frames
from ...protocol.wire.codec import decode_results
from ...protocol.wire.lines import PARKED, SCHEME, Opening
from ...protocol.wire.zmtp import SCHEMES as ZMTP
from ..routing.access import Access
from ..routing.endpoints import PROBE
from ..routing.exchange import Deadline, Reply, Target, lost, refusal_of
from .budget import BUDGET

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
    is_deferred: bool
    """It has reads that the router executes after the other frames."""


class Rest:
    """What a `Detour` has left of a call: the first results, and the frames in flight."""

    __slots__ = ("client", "deadline", "done", "read_deferred", "sent")

    def __init__(self, detour: tuple[Any, ...], timeout: float) -> None:
        """`detour`: the arguments of the exception, which are not empty."""
        done, sent, until, *pinned = detour
        self.client: Any = pinned[0] if pinned else None
        """The pinned client that has sent the frames, in a cluster of several sets."""
        self.done: list[Any] = done
        """`...` stands for a read that has to follow the frames."""
        self.read_deferred: Callable[[list[Any]], bool] | None = None
        self.sent = list(map(Sent._make, sent))
        sent.clear()
        self.deadline = Deadline(until, timeout)

    @property
    def count(self) -> int:
        """The number of commands that are done, in flight or deferred."""
        return max([len(self.done), *(last + 1 for sent in self.sent for last in sent.places[-1:])])

    def results(self, replies: Sequence[Reply], commands: int) -> list[Any] | None:
        """The raw results of all commands, if these replies complete them without an error."""
        if commands == len(replies) == 1 and not replies[0].header[1] & (frames.ERROR | frames.FORWARDED):
            # The most frequent case has nothing to put in order.
            found = decode_results(replies[0].payload)
            return found if len(found) == 1 and type(found[0]) in _DATA else None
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
        if ... in self.done and not (self.read_deferred and self.read_deferred(results)):
            return None
        return results


def refusals(line: Line, ends: dict[int, int]) -> list[Reply]:
    """Replies for a line that has ended, to all its unanswered requests. `ends`: by number, the position behind each."""
    taken, replies = line.taken, []
    for number, end in ends.items():
        if end > taken:
            replies.append(refusal_of(number, "UNAVAILABLE", "the worker exited before it received the request; not executed"))
        elif number & PARKED and line.park_may_have_written(number):
            replies.append(refusal_of(number, "OUTCOMEUNKNOWN", "the worker exited, and may have served the blocked command"))
        elif number & PARKED:
            replies.append(refusal_of(number, "UNAVAILABLE", "the worker exited while the command was blocked; not executed"))
        else:
            replies.append(lost(number))
    return replies


class LineChannel:
    """A line to one worker, opened at its first use, and again after the worker has exited."""

    __slots__ = ("_is_whole", "_line", "_opening", "_ready", "endpoint", "owed")

    def __init__(self, endpoint: str, line: Line | None = None) -> None:
        self.endpoint = endpoint
        self._line = line
        self._opening: Opening | None = None
        self._is_whole = True
        """Whether all of the last request is in the ring."""
        self._ready: deque[Reply] = deque()
        """The last replies of a line that has ended."""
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
    def is_opening(self) -> bool:
        return self._opening is not None

    def send(self, number: int, header: bytes, payload: bytes) -> bool:
        if self._line is None and not self._open():
            return False
        assert self._line is not None
        try:
            self._is_whole = self._line.send(header, payload)
        except LineGone:
            self._hang_up(self._line)
            return False
        self.owed[number] = self._line.sent
        return True

    def _open(self) -> bool:
        try:
            if self._opening is None:
                self._opening = Opening(self.endpoint, waits=True)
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
        return self._line is not None

    def receive(self, flags: int = 0) -> Reply | None:
        """The next reply; None if there is none within CLIENT_POLL_MS, or with a flag at once."""
        if not self._ready and (line := self._line) is not None:
            try:
                if found := line.take() if flags else line.wait():
                    self._ready.append(Reply(*found))
            except LineGone:
                self._hang_up(line)
        return self._next_ready()

    def _hang_up(self, line: Line) -> None:
        self._line = None
        with contextlib.suppress(LineGone):
            while found := line.take():
                self._ready.append(Reply(*found))
        answered = {frames.request_id_of(reply.header) for reply in self._ready}
        self._ready += refusals(line, {number: end for number, end in self.owed.items() if number not in answered})

    def _next_ready(self) -> Reply | None:
        if not self._ready:
            return None
        reply = self._ready.popleft()
        self.owed.pop(frames.request_id_of(reply.header), None)
        return reply

    @property
    def is_reusable(self) -> bool:
        """Also if a reply is owed, which the next call discards. But a parked command ends only with its line."""
        if any(number & PARKED for number in self.owed):
            return False
        return (self._is_whole or not self.owed) and not self._ready

    def part(self) -> Line | None:
        """Give the line away, if there is one: it can be used by somebody else."""
        line, self._line = self._line, None
        return line

    def close(self) -> None:
        self._line = None
        if self._opening is not None:
            self._opening.close()
            self._opening = None
