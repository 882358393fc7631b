"""The worker's part in moving memory (supervisor/balancing/). Orders and reports are lines of JSON."""

import contextlib
import json
import os
import select
import time
from collections.abc import Callable, Iterator
from typing import Any, Final

from ... import _engine
from ...limits import (
    BALANCE_LOOK_S,
    BORROW_BLOCKING_S_MAX,
    BORROW_GRACE_S,
    BORROW_S_MAX,
    IMPORT_BORROWS_MAX,
    IMPORT_RETRY_S,
    RECORDS_GROWTH_MAX,
    TICK_MS_MAX,
)
from ..common.role import STOP_ORDER, StopFlag, report
from ..common.settings import WorkerSettings
from ..common.shard_regions import hold_data, used_by_others

Done = Callable[[str], None]
"""Gets the reason of a refusal, or "" after a grant."""
_READ_BYTES: Final = 4_096
_ROUNDING_DIVISOR: Final = 16
"""A large value needs this part more than its size, for its pages and the index."""
_IMPORT_STEP_DIVISOR: Final = 4
"""An import borrows this part more than it needs, because each OOM costs a search of the whole index."""


class Limit:
    def __init__(self, owner: _engine.Owner, settings: WorkerSettings, stop: StopFlag, log: Any) -> None:
        self._owner, self._settings, self._stop, self._log = owner, settings, stop, log
        self._has_warned = False
        self.can_borrow = settings.moves_memory
        self._done: Done | None = None
        self._share_bytes = 0
        self._answer_due = 0.0
        self._unread = b""
        self._refused_until = self._hopeless_until = 0.0

    def listen(self, watch: Callable[[int, Callable[[], None]], None]) -> None:
        """`watch`: has the worker's loop call something when a descriptor becomes readable."""
        signal = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        self._owner.signal_shortage(signal)
        watch(signal, lambda: self._report_shortage(signal))
        if self.can_borrow:
            watch(self._settings.report_fd, self._hear)

    @property
    def is_borrowing(self) -> bool:
        return self._done is not None

    @property
    def is_overdue(self) -> bool:
        return self.is_borrowing and time.monotonic() >= self._answer_due

    def borrow(self, needed_bytes: int, wanted_bytes: int, wait_s: float, done: Done) -> None:
        """Ask for a limit of `wanted_bytes` from free memory, and of `needed_bytes` even if others evict.

        One request at a time. The worker's loop calls `done`, within `wait_s` if the supervisor runs.
        """
        assert self.can_borrow and not self.is_borrowing
        self._done, self._share_bytes = done, self._owner.memory[2]
        self._answer_due = time.monotonic() + wait_s + BORROW_GRACE_S
        report(
            self._settings,
            memory="borrow",
            needed_bytes=needed_bytes,
            wanted_bytes=max(needed_bytes, wanted_bytes),
            wait_s=wait_s,
        )

    def expect_records(self, records_bytes: int, *, may_evict: bool) -> None:
        """Borrow for records of a peer or a slot move. They cannot be parked, so this waits.

        `may_evict`: other shards evict if the records exceed the whole limit.
        """
        more = records_bytes * RECORDS_GROWTH_MAX
        if not self.can_borrow or self.is_borrowing or self._owner.try_draw(more):
            return
        used, limit, _ = self._owner.memory
        least = records_bytes + records_bytes // _ROUNDING_DIVISOR
        wanted, is_large = used + more, least > limit
        if not is_large and time.monotonic() < self._refused_until:
            return
        wait_s = BORROW_S_MAX if is_large else BORROW_BLOCKING_S_MAX
        self.borrow(least if is_large and may_evict else 0, wanted, wait_s, lambda _refusal: None)
        self._await_answer(wait_s)
        if self._owner.memory[1] < wanted:
            self._refused_until = time.monotonic() + BALANCE_LOOK_S

    def import_with_room(self, records_bytes: int, run: Callable[[], Any]) -> Any:
        """Run an import of a slot move, which is idempotent. Raises its CommandError.

        The shard cannot evict the keys that it receives. When it has no others left, other shards evict.
        """
        self.expect_records(records_bytes, may_evict=False)
        for _ in range(IMPORT_BORROWS_MAX):
            try:
                return run()
            except _engine.CommandError as error:
                if error.code != "OOM" or not self._borrow_for_import(records_bytes):
                    raise
        return run()

    def _borrow_for_import(self, records_bytes: int) -> bool:
        """Returns whether the limit has risen."""
        used, limit, _ = self._owner.memory
        least = max(used, limit) + records_bytes + records_bytes // _ROUNDING_DIVISOR
        self._await_answer(BORROW_S_MAX)
        refusals: list[str] = []
        for _ in self._import_attempts():
            for needed in (least + least // _IMPORT_STEP_DIVISOR, least):
                if self.can_borrow and not self.is_borrowing and self._owner.memory[1] < least:
                    self.borrow(needed, needed, BORROW_S_MAX, refusals.append)
                    # The refusal after a timeout must not be missed: the next request may then succeed.
                    self._await_answer(BORROW_S_MAX + BORROW_GRACE_S)
            if self._owner.memory[1] > limit:
                return True
        if refusals:
            self._log.warning("cannot borrow memory for a slot move", reason=refusals[-1])
        return False

    def _import_attempts(self) -> Iterator[None]:
        """A refusal ends the move, yet a delayed reader keeps another shard from lending only briefly."""
        began = time.monotonic()
        yield
        may_succeed = self.can_borrow and self._settings.shards > 1 and began >= self._hopeless_until
        if may_succeed and self._owner.stats()["policy"] != "noeviction":
            while not self._stop.set and time.monotonic() < began + IMPORT_RETRY_S:
                time.sleep(TICK_MS_MAX / 1000)
                yield
            # The move's further batches must not block the shard as well.
            self._hopeless_until = time.monotonic() + BORROW_S_MAX

    def _await_answer(self, wait_s: float) -> None:
        until = time.monotonic() + wait_s
        while self.is_borrowing and not self._stop.set and (left_s := until - time.monotonic()) > 0:
            # The watchdog replaces a worker that does not wake up.
            if self._is_ready(select.POLLIN, min(left_s, TICK_MS_MAX / 1000)):
                self._hear()

    def hold_fitting_data(self) -> None:
        """After a new share or a promotion: evict nothing if the data of all shards fit into the memory."""
        used, limit, share = self._owner.memory
        if not self.can_borrow or used <= limit or self._owner.is_replica:
            return
        used -= self._owner.stats()["tolerated_bytes"]
        if used + used_by_others(self._settings) <= share * self._settings.shards:
            hold_data(self._owner)

    def _is_ready(self, event: int, wait_s: float = 0.0) -> bool:
        poller = select.poll()
        poller.register(self._settings.report_fd, event)
        return bool(poller.poll(wait_s * 1000))

    def _report_shortage(self, signal: int) -> None:
        os.eventfd_read(signal)
        self._warn_of_excess()
        # A stopped supervisor must not fill the socket: acknowledgements and requests need the room.
        if self.can_borrow and self._is_ready(select.POLLOUT):
            report(self._settings, memory="short")

    def _warn_of_excess(self) -> None:
        """Data of an earlier release may exceed the limit by `tolerated_bytes`."""
        used, limit, share = self._owner.memory
        if self._has_warned or used <= limit or not self._owner.stats()["tolerated_bytes"]:
            return
        others = used_by_others(self._settings, with_tolerated=True) if self.can_borrow else 0
        if self.can_borrow and used + others <= share * self._settings.shards:
            return
        self._has_warned = True
        self._log.warning(
            "the loaded data exceed the memory limit: "
            "raise --memory, or writes will evict keys or be refused",
            used_bytes=used,
            limit_bytes=limit,
        )

    def _hear(self) -> None:
        data = b""
        with contextlib.suppress(BlockingIOError, ConnectionResetError):
            data = os.read(self._settings.report_fd, _READ_BYTES)
        if STOP_ORDER in data:
            self._stop.set = True
        *lines, self._unread = (self._unread + data.replace(STOP_ORDER, b"")).split(b"\n")
        for line in lines:
            self._obey(json.loads(line))

    def _obey(self, order: dict[str, Any]) -> None:
        share = self._owner.memory[2]
        if order["order"] == "answer":
            done, self._done = self._done, None
            assert done is not None
            if order["refusal"]:
                self._owner.reserve_limit(0)
            # CONFIG SET may have overtaken the grant.
            return done(order["refusal"] or ("maxmemory has changed" if share < self._share_bytes else ""))
        if order["order"] == "reserve":
            return self._owner.reserve_limit(order["limit_bytes"] if order["share_bytes"] == share else 0)
        # An order from before CONFIG SET is void.
        if order["share_bytes"] == share:
            if order["order"] == "raise":
                self._owner.raise_limit(order["limit_bytes"])
            else:
                self._owner.lower_limit(order["limit_bytes"], order["victim_bytes_max"], order["is_forced"])
        return report(self._settings, memory="acknowledged")
