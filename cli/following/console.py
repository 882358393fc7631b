"""What the operator of an import sees and does: messages, the status, signals and the confirmation."""

import contextlib
import json
import os
import select
import shutil
import signal
import sys
import threading
import time
from collections.abc import Iterator
from typing import Any, Final

from shmcache.limits import PROGRESS_LINE_S
from shmcache.protocol.shown import shown

_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
_JSON_S: Final = 1.0
_ANSWER_BYTES_MAX: Final = 1024
_ANSWERS: Final = {"yes": True, "y": True, "no": False, "n": False}


class Interrupted(KeyboardInterrupt):
    """A signal has arrived. It is raised only where the target's state is known."""


class Console:
    def __init__(self, as_json: bool) -> None:
        self._as_json, self._is_terminal = as_json, _is_terminal(sys.stderr) and not as_json
        self._lock = threading.Lock()
        self._phase, self._shown_at = "", 0.0
        self._typed = b""
        self.is_interrupted = False

    @contextlib.contextmanager
    def catching_signals(self) -> Iterator[None]:
        """A signal sets `is_interrupted`. Only a second SIGINT acts at once: SIGHUP often comes twice."""

        def note(*_: object) -> None:
            self.is_interrupted = True
            signal.signal(signal.SIGINT, former[signal.SIGINT])

        # nohup ignores SIGHUP.
        heeded = [one for one in _SIGNALS if one != signal.SIGHUP or signal.getsignal(one) != signal.SIG_IGN]
        former = {number: signal.signal(number, note) for number in heeded}
        try:
            yield
        finally:
            for number, handler in former.items():
                signal.signal(number, handler)
            self._write(sys.stderr, "")

    def _write(self, file: Any, text: str) -> None:
        # A closed terminal must not keep a cutover from ending its pause.
        with self._lock, contextlib.suppress(OSError):
            if self._is_terminal:
                print("\r\x1b[K", end="", file=sys.stderr, flush=True)
            if file is not None:
                print(text, end="", file=file, flush=True)

    def say(self, text: str) -> None:
        """From any thread."""
        self._write(sys.stderr, f"shmcache: {shown(text)}\n")

    def report(self, phase: str, lines: list[str], **fields: Any) -> None:
        """A result, on stdout. A terminal shows it also if stdout is redirected, because it may ask."""
        text = "".join(f"{shown(line)}\n" for line in lines)
        self._write(sys.stdout, json.dumps({"phase": phase, **fields}) + "\n" if self._as_json else text)
        if _is_terminal(sys.stderr) and (self._as_json or not _is_terminal(sys.stdout)):
            self._write(sys.stderr, text)

    def status(self, phase: str, text: str, **fields: Any) -> None:
        """Unless stderr is a terminal, it is shown only now and then, and when the phase changes."""
        now = time.monotonic()
        if self._is_terminal:
            self._write(sys.stderr, shown(f"{phase}: {text}")[: shutil.get_terminal_size().columns - 1])
        elif phase != self._phase or now - self._shown_at >= (_JSON_S if self._as_json else PROGRESS_LINE_S):
            self._phase, self._shown_at = phase, now
            if self._as_json:
                self.report(phase, [], **fields)
            else:
                self._write(sys.stderr, shown(f"{phase}: {text}") + "\n")

    def answer(self, wait_s: float) -> bool | None:
        """A line of stdin; None if there is none yet. The end of stdin means no."""
        if sys.stdin is None:
            # Descriptor 0 was closed, so it is some connection by now.
            return False
        try:
            if b"\n" not in self._typed and select.select([0], [], [], wait_s)[0]:
                more = os.read(0, _ANSWER_BYTES_MAX)
                if not more:
                    return _ANSWERS.get(_word(self._typed), False)
                self._typed = self._typed[-_ANSWER_BYTES_MAX:] + more
        except OSError:
            return False
        if b"\n" not in self._typed:
            return None
        line, _, self._typed = self._typed.partition(b"\n")
        if _word(line) not in _ANSWERS:
            self.say("type yes or no")
        return _ANSWERS.get(_word(line))


def _is_terminal(file: Any) -> bool:
    return file is not None and file.isatty()


def _word(line: bytes) -> str:
    return line.decode("utf-8-sig", "replace").strip().lower()
