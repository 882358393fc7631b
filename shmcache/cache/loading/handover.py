"""Lets a memoized function's wrapper call the function itself, so that recursion needs two frames a level.

`loads.compute` reaches its loader through several nested coroutines. The loader `hand_over` suspends
them, which takes their frames off the stack until the wrapper has the result.
"""

import types
from collections.abc import Coroutine, Generator, Sequence
from typing import Any, Final

_LOAD: Final = object()


@types.coroutine
def hand_over(_: Sequence[bytes]) -> Generator[object, Any, list[Any]]:
    """A loader whose value comes from the `Handover` that runs it."""
    value, error = yield _LOAD
    if error is not None:
        raise error
    return [value]


class Handover:
    """Runs a coroutine that may use `hand_over` once.

    handover = Handover(compute(...))
    if handover.run():            # in asyncio: await handover.wait()
        with handover:
            handover.value = function()
        handover.run()
    return handover.value
    """

    def __init__(self, coroutine: Coroutine[Any, Any, Any]) -> None:
        self._coroutine = coroutine
        self._outcome: tuple[Any, BaseException | None] | None = None
        self.value: Any = None

    def run(self) -> bool:
        """Run a coroutine that uses a `ThreadDriver`. True: it needs the load. False: it has returned."""
        outcome, self._outcome = self._outcome, None
        try:
            self._coroutine.send(outcome)
        except StopIteration as end:
            self.value = end.value
            return False
        except RuntimeError as error:
            # Python turns a load's StopIteration into this error (PEP 479).
            if outcome and isinstance(outcome[1], StopIteration) and error.__cause__ is outcome[1]:
                raise outcome[1] from None
            raise
        return True

    @types.coroutine
    def wait(self) -> Generator[Any, Any, bool]:
        """As `run`, in an event loop: what the coroutine awaits is passed on to the task."""
        message: Any = self._outcome
        resume: Any = self._coroutine.send
        self._outcome = None
        while True:
            try:
                awaited = resume(message)
            except StopIteration as end:
                self.value = end.value
                return False
            if awaited is _LOAD:
                return True
            try:
                resume, message = self._coroutine.send, (yield awaited)
            except BaseException as error:
                resume, message = self._coroutine.throw, error

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> bool:
        """The load's exception is raised again inside the coroutine, which releases its lease."""
        self._outcome = self.value, error
        return True
