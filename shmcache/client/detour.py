"""A call that the native dispatcher has begun, and that Python has to finish."""

from collections.abc import Sequence
from typing import Any, Final

from ..protocol.wire.codec import decode_results
from ..protocol.wire.frames import ERROR, FORWARDED, request_id_of
from .exchange import Deadline, Reply
from .lines import Sent

_DATA: Final = frozenset({bytes, str, int, list, type(None)})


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
            if header[1] & (ERROR | FORWARDED):
                return None
            found, wanted = decode_results(payload), places[request_id_of(header)]
            if len(found) != len(wanted) or not _DATA.issuperset(map(type, found)):
                return None
            for place, result in zip(wanted, found, strict=True):
                results[place] = result
        return results
