"""The steps of `--cutover`. No step loses an acknowledged write if the process is killed after it."""

import contextlib
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future, wait
from typing import Any, Final

from shmcache.errors import NotAuthorized, ShmcacheError, Unavailable
from shmcache.limits import CUTOVER_HOLD_S, CUTOVER_PAUSE_S, FOLLOW_POLL_S, FOLLOW_PROBE_TIMEOUT_S

from ..moving.loading import ImportFailed
from .comparison import Comparison, Unsettled
from .console import Console, Interrupted
from .fence import Fence, undo_commands
from .follower import Follower, HandedOver, Stream, read
from .link import Copy, Resumed
from .rewriting import key_text
from .source import Status
from .target import Disturbed, LockLost, Target

_ATTEMPTS_MAX: Final = 5
_CAUGHT_UP_S: Final = 0.25
"""The source is paused when catching up with it has taken less than this."""
_RENEWAL_S: Final = 1.0
_EXPIRIES: Final = (b"DEL", b"UNLINK", b"HDEL")
"""A promoted replica is not paused, so it deletes expired keys and fields."""


class Cutover:
    def __init__(self, follower: Follower, target: Target, fence: Fence, console: Console) -> None:
        self._follower, self._target, self._fence, self._console = follower, target, fence, console
        self._figures: dict[str, Any] = {}
        self._stray = ""
        """The first write that the source took after the target had opened."""

    def open_target(self) -> None:
        """Compare all keys, pause the source, apply the rest, and unlock the target."""
        for _ in range(_ATTEMPTS_MAX):
            try:
                self._catch_up()
                copies, comparison = self._follower.copies, self._compare()
                self._fence.prepare()
                self._catch_up()
                if self._follower.copies != copies:
                    raise Unsettled
                return self._switch(comparison)
            except NotAuthorized, ImportFailed:
                raise
            except Disturbed as error:
                self._follower.recover(error)
            except (Unsettled, Unavailable) as error:
                if self._target.state.settings is not None:
                    raise
                self._console.say(f"repeating the cutover: {str(error) or 'the link broke or was too slow'}")
        raise ImportFailed(
            f"the cutover did not succeed in {_ATTEMPTS_MAX} attempts; the source is unchanged"
        )

    def _catch_up(self) -> None:
        follower = self._follower
        while True:
            follower.step()
            with contextlib.suppress(Unavailable):
                if follower.lag() is not None:
                    statuses = [Status.of(node) for node in self._fence.primaries()]
                    began, pairs = time.monotonic(), zip(follower.streams, statuses, strict=True)
                    is_reached = all(follower.reach(stream, status) for stream, status in pairs)
                    if is_reached and time.monotonic() - began < _CAUGHT_UP_S:
                        return

    def _compare(self) -> Comparison:
        comparison = Comparison(self._follower, self._target)
        self._follower.activity = lambda: (
            "comparing",
            f"{comparison.keys:,} of about {comparison.total:,} keys",
            {"keys": comparison.keys},
        )
        try:
            comparison.run(self._fence.primaries())
        finally:
            self._follower.activity = None
        return comparison

    def _switch(self, comparison: Comparison) -> None:
        target, fence, began = self._target, self._fence, time.monotonic()
        try:
            nodes = fence.primaries()
            fence.pause(CUTOVER_PAUSE_S)
            statuses = [Status.of(node) for node in nodes]
            keys = comparison.compare_counts(statuses, began + CUTOVER_PAUSE_S / 2)
            # The state comes first, so that a successor knows of the long pause.
            target.state.positions, target.state.settings = self._follower.positions(), fence.settings
            target.publish()
            fence.pause(CUTOVER_HOLD_S)
            is_same = nodes == fence.primaries() and all(status.is_primary for status in statuses)
            if not is_same or time.monotonic() - began >= CUTOVER_PAUSE_S:
                raise Unsettled
        except BaseException:
            self._give_up_pause()
            raise
        try:
            target.unlock()
        except LockLost:
            self._yield_to_successor(has_paused=True)
            raise
        pause_ms = round((time.monotonic() - began) * 1000, 1)
        self._figures = {"keys": keys, "compared": comparison.keys, "pause_ms": pause_ms}

    def _give_up_pause(self) -> None:
        target = self._target
        if (successor := target.successor()) is None or not successor.needs_pause:
            try:
                self._fence.unpause()
            except Unavailable:
                # Only the short pause ends by itself.
                if target.state.settings is not None:
                    raise
        target.state.positions = target.state.settings = None
        with contextlib.suppress(ShmcacheError):
            target.publish()

    def _yield_to_successor(self, *, has_paused: bool = False) -> None:
        """Raises if another `--cutover` or an `--abort` has taken over the source."""
        target = self._target
        if (successor := target.successor()) is None:
            return
        if has_paused and not successor.needs_pause:
            self._fence.unpause()
        target.token, target.state.settings = 0, None
        raise (
            ImportFailed("the cutover was aborted by another command") if successor.is_aborted else HandedOver
        )

    def _renew_pause(self) -> None:
        self._yield_to_successor()
        with contextlib.suppress(Unavailable):
            self._fence.pause(CUTOVER_HOLD_S)
            self._fence.release_sentinels()
        self._yield_to_successor(has_paused=True)

    def conclude(self) -> None:
        """Keep the source paused until the operator answers. Raises ImportFailed for no."""
        fence, figures = self._fence, self._figures
        lines = [
            "The target is open, and the source's writes are paused. Switch the applications now.",
            "Then type yes, and the source will refuse writes. Type no to return to the source.",
        ]
        if figures:
            lines.insert(0, f"All {figures['keys']:,} keys are equal ({figures['pause_ms']:g} ms of pause).")
        self._renew_pause()
        fence.guard_replicas()
        self._console.report("open", lines, **figures)
        is_confirmed = self._await(self._console.answer)
        self._yield_to_successor()
        if not is_confirmed:
            self._return_to_source()
        self._save_target()
        fence.close_for_writes()
        self._watch_to_end()
        fence.end_pause()
        self._target.state.positions = self._target.state.settings = None
        with contextlib.suppress(ShmcacheError):
            self._target.publish()
        undo = undo_commands(fence.settings)
        lines = ["The source refuses writes now. To undo this:", *(f"  {line}" for line in undo)]
        self._console.report("done", lines, **figures, undo=undo)
        if self._stray:
            raise ImportFailed(
                f"the source's pause did not hold, and the target may lack writes: {self._stray}"
            )

    def _save_target(self) -> None:
        """In a thread, because the Sentinels fail over unless the pause is tended meanwhile."""
        saved: Future[None] = Future()

        def save() -> None:
            try:
                for primary in self._target.primaries:
                    primary.save(self._console.say)
                saved.set_result(None)
            except Exception as error:
                saved.set_exception(error)

        # An executor's thread would delay the exit after a signal.
        threading.Thread(target=save, name="save", daemon=True).start()
        has_ended = self._await(lambda wait_s: True if wait([saved], wait_s).done else None)
        self._yield_to_successor()
        if error := saved.exception() if has_ended else "interrupted":
            raise ImportFailed(f"the target was not saved: {error}")

    def _await(self, poll: Callable[[float], bool | None]) -> bool:
        """Keep the source paused until `poll` has an answer. False after a signal."""
        renewed_at = time.monotonic()
        while (answer := poll(FOLLOW_POLL_S)) is None and not self._console.is_interrupted:
            self._watch()
            if time.monotonic() - renewed_at >= _RENEWAL_S:
                self._renew_pause()
                renewed_at = time.monotonic()
        return bool(answer)

    def _return_to_source(self) -> None:
        """Lock the target again and end the pause, unless that would lose writes at the target."""
        target = self._target
        is_unwritten = not target.state.is_written and all(target.read_lock().unwritten)
        # The earlier check does not wait for a slow target.
        self._yield_to_successor()
        # A write may arrive before the lock, and this process may be killed after it.
        target.state.is_written = True
        if is_unwritten and all(target.lock().unwritten):
            target.state.is_written = False
            target.publish()
            self._fence.restore()
            target.state.settings = None
            self._console.say("the source takes writes again")
            raise (
                Interrupted if self._console.is_interrupted else ImportFailed("the switch was not confirmed")
            )
        target.unlock()
        raise ImportFailed("not confirmed, but the target may have taken writes, which --abort would give up")

    def _watch(self) -> None:
        """Read the streams without applying them, to notice writes that the pause did not hold."""
        for stream in self._follower.streams:
            while stream.commands is not None and not self._stray and self._watch_piece(stream):
                pass

    def _watch_piece(self, stream: Stream) -> bool:
        assert stream.commands is not None
        for database, command in (unit := read(stream.commands, None)) or ():
            if command[0].upper() not in _EXPIRIES and not self._stray:
                self._stray = command[0].decode("latin-1") + "".join(
                    f" of {key_text(key, database)}" for key in command[1:2]
                )
                self._console.say(f"the source has taken a write in spite of its pause: {self._stray}")
        if unit is not None:
            return True
        try:
            item = stream.take()
        except ShmcacheError as error:
            self._stray = str(error)
            return False
        if isinstance(item, bytes):
            stream.commands.push(item)
        elif isinstance(item, Resumed):
            stream.history = item.history
        elif isinstance(item, Copy):
            self._stray = f"{stream.locator.primary.shown} has restarted or lost its replication backlog"
            self._console.say(f"the source may have taken writes in spite of its pause: {self._stray}")
        return item is not None

    def _watch_to_end(self) -> None:
        until = time.monotonic() + FOLLOW_PROBE_TIMEOUT_S + CUTOVER_PAUSE_S
        for stream, node in zip(self._follower.streams, self._fence.primaries(), strict=True):
            status = Status.of(node)
            while not self._stray and not stream.has(status.history, status.offset):
                if time.monotonic() > until:
                    self._stray = f"the end of the stream of {node.address.shown} did not arrive"
                time.sleep(0.01)
                self._watch()
