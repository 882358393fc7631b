"""Sockets that behave alike in every program: also after gevent's or eventlet's patches, and after `socket.setdefaulttimeout`."""

import _socket
import select
import time
from importlib.util import module_from_spec

assert select.__spec__ is not None and select.__spec__.loader is not None
_unpatched_select = module_from_spec(select.__spec__)
"""A second instance of the module: gevent replaces `poll` in the first one, and eventlet removes it."""
select.__spec__.loader.exec_module(_unpatched_select)


class PlainSocket(_socket.socket):
    """A stream that blocks in the kernel, whose timeouts clients and the engine rely on. It is closed when it is dropped."""

    def __init__(self, family: int) -> None:
        super().__init__(family, _socket.SOCK_STREAM)
        self.setblocking(True)

    # No Python code: an exception that a signal handler raises inside a finalizer is lost.
    __del__ = _socket.socket.close


def is_monkey_patched() -> bool:
    """Whether the program runs greenlets of gevent or eventlet."""
    return time.sleep.__module__.startswith(("gevent", "eventlet"))


def blocking_poll() -> "select.poll":
    """A poller that waits in the kernel, as a line does. No other greenlet runs meanwhile."""
    poller: select.poll = _unpatched_select.poll()
    return poller


def await_events(socket: PlainSocket, events: int, timeout_ms: float) -> bool:
    """Whether POLLIN or POLLOUT comes in time. Other greenlets run meanwhile."""
    return await_any({socket.fileno(): events}, timeout_ms)


def await_any(awaited: dict[int, int], timeout_ms: float) -> bool:
    """The same for the events of several descriptors."""
    if not hasattr(select, "poll"):
        # eventlet removes it; its `select` takes descriptors of any number.
        readers, writers = ([fd for fd in awaited if awaited[fd] & one] for one in (select.POLLIN, select.POLLOUT))
        return any(select.select(readers, writers, [], timeout_ms / 1000))
    waiting = select.poll()
    for fd, events in awaited.items():
        waiting.register(fd, events)
    return bool(waiting.poll(timeout_ms))
