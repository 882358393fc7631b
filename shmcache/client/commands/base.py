"""What the command methods need of the client or pipeline that has them."""

from abc import abstractmethod
from typing import Any

Timeout = float | None


class Methods:
    __slots__ = ()

    @abstractmethod
    def _run(self, args: tuple[Any, ...], timeout: Timeout = None) -> Any: ...

    @abstractmethod
    def _run_scan(self, args: tuple[Any, ...], timeout: Timeout) -> Any: ...

    @abstractmethod
    def _run_waiting(self, args: tuple[Any, ...]) -> Any: ...
