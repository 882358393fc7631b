"""`top` on a terminal. A thread takes the readings, so keys work also while a worker hangs."""

import os
import select
import signal
from collections import deque
from collections.abc import Callable, Generator
from contextlib import closing, suppress
from threading import Event, Thread
from typing import Final

from shmcache.errors import ShmcacheError
from shmcache.observation.view import Row

from .screen import Screen
from .terminal import Terminal

_ENDING: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT)
_RETRY_S: Final = 1.0
_CLOSE_S: Final = 1.5
_CTRL_L: Final = "\x0c"


def watch(connect: Callable[[Event], Generator[Row]], screen: Screen) -> None:
    """Until `q` or a signal. Raises ShmcacheError if there is no first view; later it waits for the instance to come back."""
    stop = Event()
    latest: deque[Row | Exception] = deque(maxlen=1)
    # The pipe carries the numbers of signals, and 0 for a new view.
    bell, ring = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
    signal.set_wakeup_fd(ring, warn_on_full_buffer=False)
    for number in (*_ENDING, signal.SIGWINCH, signal.SIGTSTP):
        signal.signal(number, lambda *_: None)

    def tell(news: Row | Exception) -> None:
        latest.append(news)
        with suppress(BlockingIOError):
            os.write(ring, b"\0")

    def read() -> None:
        while not stop.is_set():
            try:
                with closing(connect(stop)) as views:
                    for view in views:
                        tell(view)
            except Exception as error:
                tell(error)
                stop.wait(_RETRY_S)

    terminal, reader = Terminal(), Thread(target=read, name="readings", daemon=True)
    reader.start()
    try:
        _show(terminal, screen, bell, latest)
    finally:
        terminal.leave()
        stop.set()
        reader.join(_CLOSE_S)


def _show(terminal: Terminal, screen: Screen, bell: int, latest: deque[Row | Exception]) -> None:
    has_view = False
    while True:
        ready = select.select([0, bell], [], [])[0]
        for number in os.read(bell, 4096) if bell in ready else b"":
            _heed(number, terminal)
        if 0 in ready:
            keys = os.read(0, 64).decode("latin-1")
            if not keys or "q" in keys:
                return
            if _CTRL_L in keys:
                terminal.painter.forget()
            for key in keys:
                screen.press(key)
        if latest:
            news = latest.pop()
            if not isinstance(news, Exception):
                has_view = True
                screen.add(news)
            elif has_view and isinstance(news, ShmcacheError | OSError):
                screen.trouble = str(news)
            else:
                raise news
        if has_view:
            terminal.enter()
            columns, rows = terminal.size()
            terminal.write(terminal.painter.codes(screen.lines(columns, rows), columns))


def _heed(number: int, terminal: Terminal) -> None:
    if number in _ENDING:
        raise SystemExit(128 + number)
    if number == signal.SIGTSTP:
        terminal.leave()
        os.kill(os.getpid(), signal.SIGSTOP)
    elif number == signal.SIGWINCH:
        terminal.painter.forget()
