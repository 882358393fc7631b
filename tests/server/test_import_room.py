"""A slot move outlasts a refusal of the supervisor to lend memory."""

import json
import socket
import threading
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from shmcache.server.worker import limit


@pytest.mark.parametrize(("policy", "has_room"), [("allkeys-lru", True), ("noeviction", False)])
def test_an_import_asks_again_if_other_shards_can_evict(monkeypatch, policy, has_room):
    refusals = iter(["the other shards cannot return their memory"] * 2 + [""])
    owner = Mock(memory=(1000, 1000, 1000), stats=lambda: {"policy": policy})
    worker, supervisor = socket.socketpair()

    def answer(_settings, needed_bytes, **_):
        if not (refusal := next(refusals)):
            owner.memory = 1000, needed_bytes, 1000
        supervisor.send(json.dumps({"order": "answer", "refusal": refusal}).encode() + b"\n")

    monkeypatch.setattr(limit, "report", answer)
    monkeypatch.setattr(limit, "IMPORT_RETRY_S", 60)
    with worker, supervisor:
        settings = SimpleNamespace(moves_memory=True, shards=2, report_fd=worker.fileno())
        own = limit.Limit(owner, settings, SimpleNamespace(set=False), Mock())
        assert own._borrow_for_import(100) is has_room


def test_an_import_asks_again_after_a_request_has_timed_out(monkeypatch):
    """Another shard's reservation lasts as long as a request, and the supervisor refuses only afterwards."""
    answers = iter([(0.3, "the other shards did not release the memory in time"), (0, "")])
    owner = Mock(memory=(1000, 1000, 1000), stats=lambda: {"policy": "allkeys-lru"})
    worker, supervisor = socket.socketpair()

    def answer(_settings, needed_bytes, **_):
        delay_s, refusal = next(answers)
        if not refusal:
            owner.memory = 1000, needed_bytes, 1000
        line = json.dumps({"order": "answer", "refusal": refusal}).encode() + b"\n"
        threading.Timer(delay_s, supervisor.send, [line]).start()

    monkeypatch.setattr(limit, "report", answer)
    for name, seconds in {"BORROW_S_MAX": 0.1, "BORROW_GRACE_S": 60, "IMPORT_RETRY_S": 0}.items():
        monkeypatch.setattr(limit, name, seconds)
    with worker, supervisor:
        settings = SimpleNamespace(moves_memory=True, shards=2, report_fd=worker.fileno())
        assert limit.Limit(owner, settings, SimpleNamespace(set=False), Mock())._borrow_for_import(100)
