"""The hub's side of near caches, run in this process on the regions of a real instance."""

import math
import os
import signal
import subprocess
import sys

import pytest

from shmcache.errors import LimitExceeded, ProtocolError
from shmcache.protocol.shm.directory import Directory
from shmcache.server.common.logs import logger
from shmcache.server.hub import near
from tests.support.instance import role_of, running_instance, wait_until
from tests.support.signals import stopped

DYING_OWNER = """
import sys
from shmcache import _engine
from shmcache.protocol.shm.regions import open_region
owner = _engine.Owner.attach(*(open_region(name, writable=True) for name in sys.argv[1:]))
_engine.arm_fail_point("LogPublished")
owner.command("SET", "k", "a value of another size")
"""


@pytest.fixture(scope="module")
def instance():
    with running_instance() as found:
        yield found


@pytest.fixture
def hub(instance):
    directory = Directory.open(instance.name)
    sessions = near.NearSessions(directory, logger())
    yield sessions
    sessions.close()


class Session:
    def __init__(self, hub):
        self.hub, self.seq, opened = hub, 0, []
        hub.call({}, opened.append)
        (self.number,) = opened

    def call(self, **given):
        """The list that gets the reply."""
        self.seq, replies = given.get("seq", self.seq + 1), []
        usual = {"session": self.number, "seq": self.seq, "wait_ms": 0, "add": [], "stamps": [], "drop": []}
        self.hub.call(usual | given, replies.append)
        return replies

    def offer(self, client, *names):
        return self.call(add=list(names), stamps=[client.key_stamp(name) for name in names])[0][0]


def test_only_current_values_are_confirmed(hub, client, local, prefix):
    session = Session(hub)
    client.set("k", 1, px=30_000)
    client.hset("hash", "a", 1)
    local.set("tagged", 1, tags=["t"])
    local.delete_tag("t")
    local.set("other", 1, tags=["t"])
    life_ms, *others = session.offer(client, b"k", b"hash", b"missing", f"{prefix}tagged".encode())
    assert 0 < life_ms < 30_000
    assert others == [0, 0, 0]
    assert session.call(add=[b"k"], stamps=[client.key_stamp("k") - 1]) == [[[0], []]]


def test_a_repeated_call_gets_no_reply_that_lacks_a_key(hub, client):
    session = Session(hub)
    client.set("k", 1)
    session.offer(client, b"k")
    assert (waiting := session.call(wait_ms=250)) == []
    client.set("k", 2)
    hub.read_logs()
    assert waiting == [[[], [b"k"]]]
    assert session.call(seq=session.seq) == [None]
    waiting = session.call(wait_ms=250)
    assert session.call(seq=session.seq) == [None] and waiting == [[[], []]]


def test_memory_is_bounded_and_given_back(hub, client, monkeypatch):
    for name, most in (("NEAR_SESSION_BYTES_MAX", 1100), ("NEAR_HUB_BYTES_MAX", 1600), ("NEAR_SESSIONS_MAX", 2)):
        monkeypatch.setattr(near, name, most)
    client.mset(dict.fromkeys("abc", 1))
    first, second = Session(hub), Session(hub)
    with pytest.raises(LimitExceeded):
        Session(hub)
    assert [sum(map(bool, one.offer(client, b"a", b"b", b"c"))) for one in (first, second)] == [2, 1]
    first.call(drop=[b"a"])
    assert hub.figures()["copies"] == 2
    hub.tick(math.inf)
    assert not hub.is_active
    assert first.call() == [None]


@pytest.mark.parametrize(
    "wrong", [{"add": [b"k"]}, {"drop": [[]]}, {"wait_ms": None}, {"drop": [bytes(2000)]}, {"drop": [b"k"] * 300}]
)
def test_malformed_calls_are_refused(hub, wrong):
    with pytest.raises((ProtocolError, LimitExceeded), match="near: "):
        Session(hub).call(**wrong)


def test_a_write_that_is_logged_and_not_applied_bars_confirmations(hub, client, instance):
    client.set("k", 1)
    session, (shard,) = Session(hub), instance.snapshot().shards
    with stopped(instance.pid):
        os.kill(shard.owner_pid, signal.SIGKILL)
        wait_until(lambda: not role_of(shard.owner_pid))
        command = [sys.executable, "-c", DYING_OWNER, shard.data_name, shard.hints_name, shard.log_name]
        assert subprocess.run(command, timeout=60).returncode == -signal.SIGKILL
        assert client.get("k") == b"1"
        assert session.offer(client, b"k") == [0]
    instance.wait_healed(0, shard.generation, 30)
    assert client.get("k") != b"1"
