"""How the parts of the core learn the time, and emit effects."""

from collections.abc import Callable
from itertools import count
from typing import Any

from .effects import Ask, Connect, Disconnect, Effect, Future, Lane, Peer, Run, Send
from .messages import Message


class Context:
    """Of the current step. All times in the core are monotonic seconds, except `*_ms`."""

    def __init__(self, log: Any) -> None:
        self.log, self.numbers = log, count(1)
        self.now = self.unix_lead_s = 0.0
        self.effects: list[Effect] = []
        self.emit = self.effects.append

    @property
    def unix_ms(self) -> int:
        return int((self.now + self.unix_lead_s) * 1000)

    def ask[T](self, address: str, call: Message, kind: type[T]) -> Future[T]:
        self.emit(Ask(address, call, future := Future(kind)))
        return future

    def run[T](self, work: Callable[[], T]) -> Future[T]:
        self.emit(Run(work, future := Future[T]()))
        return future


class Remote:
    """The instance at the other end of a link or slot move."""

    def __init__(self, context: Context, address: str) -> None:
        self.context, self.address, self.peer = context, address, Peer(address, next(context.numbers))
        self.relay_endpoint = self.log_endpoint = ""
        self._futures: dict[str, tuple[int, Future[Any]]] = {}

    def connect(self) -> None:
        self.context.emit(Connect(self.peer, self.relay_endpoint))

    def disconnect(self) -> None:
        self._futures.clear()
        self.context.emit(Disconnect(self.peer))

    def send(self, call: Message, lane: Lane = "relay") -> int:
        """Returns the request id."""
        self.context.emit(Send(self.peer, lane, request_id := next(self.context.numbers), call))
        return request_id

    def request[T](self, call: Message, kind: type[T]) -> Future[T]:
        """For a call that its sender repeats now and then. It cancels the previous one of its name."""
        _, future = self._futures[call.CALL] = self.send(call), Future(kind)
        return future

    def resolve(self, request_id: int, result: object) -> bool:
        """Returns whether the reply was to such a call."""
        for name, (asked, _) in self._futures.items():
            if asked == request_id:
                self._futures.pop(name)[1].resolve(result)
                return True
        return False
