"""The port repeats no read for a client that has hung up."""

import os
import signal
import socket

import pytest
import redis

from tests.resp.conftest import Wire
from tests.support.instance import running_instance
from tests.support.signals import stopped, suspend

pytestmark = pytest.mark.slow
MB = 1 << 20


@pytest.mark.parametrize("is_sent_by_python", [False, True])
def test_a_read_that_kills_its_worker_is_not_repeated_after_a_hang_up(is_sent_by_python):
    """After a half-close, the client can still read its error."""
    cap = ["prlimit", f"--data={450 * MB}", "--core=0"]
    with (
        running_instance(workers=1, resp="127.0.0.1:0", prefix=cap) as instance,
        redis.Redis(port=instance.resp_port, retry=None) as client,
    ):
        client.mset({"big:0": bytes(MB)})
        client.rpush("ids", *[0] * 500)
        generation, worker = instance.snapshot().shards[0].generation, instance.worker_pid()
        leaver = Wire(instance.resp_port)
        with leaver.socket:
            leaver.socket.settimeout(60)
            if is_sent_by_python:
                suspend(worker)
            with stopped(instance.child_pid("gateway")):
                leaver.send(b"SORT_RO ids GET big:*\r\n").socket.shutdown(socket.SHUT_WR)
                if is_sent_by_python:
                    # No worker has taken the read, so its first attempt is Python's.
                    os.kill(worker, signal.SIGKILL)
            assert b"has died, and the client has hung up" in leaver.rest()
        assert client.sadd("set", "more") == 1
        assert instance.snapshot().shards[0].generation == generation + 1 + is_sent_by_python
