"""The worker's end of the channel by which the supervisor moves memory between shards."""

from collections.abc import Callable


class Limit:
    can_borrow = False
    is_borrowing = False

    def borrow(
        self, needed_bytes: int, wanted_bytes: int, wait_s: float, done: Callable[[str, int], None]
    ) -> None:
        done("the shards' limits are fixed", 0)
