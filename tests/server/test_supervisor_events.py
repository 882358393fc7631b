"""The supervisor's event loop."""

import os
import selectors
import socket
from types import SimpleNamespace

from shmcache.server.supervisor.watch import Supervisor


def test_an_event_is_dropped_if_an_earlier_one_has_reused_its_descriptor():
    """In a rolling restart, a child's death closes its socket and opens one for the next successor."""
    handled = []
    pairs = [socket.socketpair() for _ in range(3)]
    first, second, spare = (ours.fileno() for ours, _ in pairs)
    with selectors.DefaultSelector() as selector:

        def replace(other):
            handled.append(other)
            selector.unregister(other)
            os.dup2(spare, other)
            selector.register(other, selectors.EVENT_READ, lambda: None)

        selector.register(first, selectors.EVENT_READ, lambda: replace(second))
        selector.register(second, selectors.EVENT_READ, lambda: replace(first))
        for _, theirs in pairs[:2]:
            theirs.send(b"report")
        idle = SimpleNamespace(_selector=selector, _children=[], _look_at_files=list, _roll=list)
        Supervisor._step(idle, 10)
    for pair in pairs:
        for end in pair:
            end.close()
    assert len(handled) == 1
