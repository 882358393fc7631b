"""The decoded results that `memoize(copy=False)` keeps in the process (docs/internals/values.md).

No lock is needed: each operation on the table is atomic, and each hit validates the pair that it has found.
"""

import contextlib
import os
import weakref
from collections import OrderedDict
from typing import Any

from ..._engine import Receipt
from ...errors import DataError
from ...limits import MEMO_KEPT_RESULTS_MAX, MEMO_KEPT_VIEW_SWEEP_S, MEMO_KEPT_VIEW_SWEEPS_MAX
from ...protocol import forks
from ..background import Renewal, Renewals
from ..fingerprints.watches import follow_cells, on_expiry
from ..state import MISSING, UNSURE, State
from ..views import ViewStore
from .reuse import Accepted


def checked_copy(copy: object, view: object) -> bool:
    """Raises DataError."""
    if not isinstance(copy, bool):
        raise DataError(f"copy must be True or False, not {copy!r:.40}")
    if not copy and view == "private":
        raise DataError(
            'copy=False cannot be combined with view="private", because callers would see '
            "each other's writes: use view=True, or leave out copy=False"
        )
    return copy


class KeptResults:
    """The most recently used results of one function."""

    def __init__(self, state: State, source: State | ViewStore, accepted: Accepted) -> None:
        self._state, self._source, self._accepted = state, source, accepted
        self.results: OrderedDict[str, tuple[Receipt, Any]] = OrderedDict()
        self.views = source if isinstance(source, ViewStore) else None
        self._copied: set[str] = set()
        """The keys whose views had to be copies. After the next sweep, a hit tries to share them again."""
        state.on_detach.add(weakref.WeakMethod(self.clear, state.on_detach.discard))
        _tables.add(weakref.ref(self, _tables.discard))
        follow_cells()

    def fetch_matching(self, key: str, fingerprint: bytes, load: object = None) -> Any:
        """As `State.fetch_matching`."""
        try:
            receipt, value = self.results[key]
            self.results.move_to_end(key)
        except KeyError:
            pass
        else:
            if self._state.receipt(key, fingerprint, receipt, load) is receipt:
                return value
            # An old view must release its pin first, or the new one might exceed the limit and be a copy.
            del value
            self.results.pop(key, None)
        return self._decode(key, fingerprint, load)

    matcher = fetch_matching

    def _decode(self, key: str, fingerprint: bytes, load: object) -> Any:
        receipt = self._state.receipt(key, fingerprint, None)
        copies = self.views.large_copies if self.views else 0
        value = self._source.fetch_matching(key, fingerprint, load)
        if type(receipt) is not Receipt or value is MISSING:
            return value
        if value is UNSURE:
            value = self._accepted.fetch(key, fingerprint, load)
        # The key had this version before and after the read, so the value has it too.
        if value is not UNSURE and receipt.is_valid():
            self.results[key] = receipt, value
            while len(self.results) > MEMO_KEPT_RESULTS_MAX:
                with contextlib.suppress(KeyError):
                    self.results.popitem(last=False)
            if self.views and self.views.large_copies != copies:
                self._copied.add(key)
            _sweeper.start()
        return value

    def sweep(self) -> None:
        for key in self._copied.copy():
            self._copied.discard(key)
            self.results.pop(key, None)
        for key in list(self.results):
            receipt, _ = self.results.get(key, (None, None))
            is_unused = receipt and self.views and receipt.count_sweep() > MEMO_KEPT_VIEW_SWEEPS_MAX
            if receipt and (is_unused or not receipt.is_valid()):
                self.results.pop(key, None)

    def clear(self) -> None:
        self.results.clear()
        _sweeper.stop_if_idle()


class _Sweeper:
    """Drops outdated results and unused views. Its thread runs while results are kept."""

    def __init__(self) -> None:
        self._timer, self._tick = Renewals(self._sweep), Renewal((), MEMO_KEPT_VIEW_SWEEP_S)
        self._is_running = False

    def start(self) -> None:
        if not self._is_running:
            self._is_running = True
            self._timer.add(self._tick)

    def stop(self) -> None:
        self._timer.remove(self._tick)
        self._timer.end_idle_thread()
        self._is_running = False

    def stop_if_idle(self) -> None:
        if not _holders():
            self.stop()
            # Another thread may have kept a result meanwhile.
            if _holders():
                self.start()

    def _sweep(self, _: object) -> tuple[()]:
        for holder in _holders():
            holder.sweep()
        self.stop_if_idle()
        return ()


_tables: set[weakref.ref[KeptResults]] = set()
_sweeper = _Sweeper()


def _holders() -> list[KeptResults]:
    return [kept for reference in _tables.copy() if (kept := reference()) and kept.results]


def _drop_all() -> None:
    """A reload or a notebook's cell may define a class again, and a decoded hit would have the new one."""
    for reference in _tables.copy():
        if kept := reference():
            kept.results.clear()


def _drop_views() -> None:
    """A child would inherit the pins without the thread, and `os.fork` warns about threads."""
    for holder in _holders():
        if holder.views:
            holder.results.clear()
    # The next result that is kept starts it again.
    _sweeper.stop()


def _begin_process() -> None:
    global _sweeper
    _sweeper = _Sweeper()
    _drop_views()


on_expiry(_drop_all)
os.register_at_fork(before=_drop_views)
forks.after_fork(_begin_process)
