"""A worker's calls to other workers."""

import socket
from types import SimpleNamespace

from shmcache import _engine
from shmcache.protocol.wire.lines import SCHEME, accept_line
from shmcache.server.worker.peers import PeerCalls


def test_a_worker_that_accepts_late_has_not_refused(tmp_path):
    snapshot = SimpleNamespace(shards=[SimpleNamespace(endpoints=[f"{SCHEME}{tmp_path}/w"])])
    watched, results = {}, []
    calls = PeerCalls(SimpleNamespace(snapshot=lambda: snapshot), watched.__setitem__, watched.pop)
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(f"{tmp_path}/w")
        listener.listen()
        for _ in range(2):
            calls.ask(0, "borrow", {}, results.append)
        assert (results, calls.is_waiting) == ([], True)
        lines = _engine.Lines(1 << 20)
        assert accept_line(listener, lines, 1) is not None
        (accepted,) = watched.values()
        accepted()
        assert results == []
        # The worker exits.
        del lines
        (heard,) = watched.values()
        heard()
    assert (results, calls.is_waiting, watched) == ([None] * 2, False, {})
