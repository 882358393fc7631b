"""A line from another process of the instance to a worker, for its loop (network/poller.py)."""

from collections.abc import Callable

from ... import _engine
from ...protocol.wire.lines import Opening

Take = Callable[[list[bytes]], None]


class WorkerLine:
    """Messages [header][payload] to one worker, and its answers. It ends with the worker: the directory tells who comes after it."""

    def __init__(self, endpoint: str | Opening, take: Take) -> None:
        """`take` is given each answer, in `heard`. Raises OSError, EngineError: nobody listens; the worker is too busy to take a line."""
        opening = Opening(endpoint, waits=False, is_large=True) if isinstance(endpoint, str) else endpoint
        line = opening.line()
        if line is None:
            opening.close()
            raise TimeoutError("the worker refused a shared-memory channel")
        self._line, self._take = line, take
        self.is_gone = False
        # Having looked once, it is rung for.
        self.heard()

    def fileno(self) -> int:
        """Readable when there is something for `heard`."""
        return self._line.fileno()

    def send(self, message: list[bytes]) -> None:
        """What a worker that has gone does not get is lost, like all that it had not answered."""
        try:
            if not self._line.send(*message):
                # The rest goes when there is room: that is rung for, too.
                self.heard()
        except _engine.LineGone:
            self.is_gone = True

    def heard(self) -> None:
        """Take what has come."""
        try:
            while not self.is_gone and (found := self._line.take()) is not None:
                self._take(list(found))
        except _engine.LineGone:
            self.is_gone = True
