"""Programs that change what Python's sockets do."""

import subprocess
import sys

import pytest

from tests.support.instance import running_instance

PATCHES = {
    "gevent": "from gevent import monkey; monkey.patch_all()",
    "eventlet": "import eventlet; eventlet.monkey_patch()",
    "default timeout": "import socket; socket.setdefaulttimeout(600)",
}
PROGRAM = """
import sys, threading, time, shmcache
client = shmcache.connect(sys.argv[1])
assert client.set("k", 1) and client.get("k") == b"1"
subscriber = client.pubsub()
subscriber.subscribe("news")
assert subscriber.get_message(timeout=30)["type"] == "subscribe"
assert subscriber.get_message(timeout=0.05) is None
client.publish("news", "hello")
assert subscriber.get_message(timeout=30)["data"] == b"hello"
client.set("lock", 1)
before = time.thread_time()
assert not client.execute_command("SET", "lock", 2, "NX", "WAIT", 500)
assert time.thread_time() - before < 0.15, "it spins while it waits"
threading.Timer(0.05, client.rpush, ["queue", "job"]).start()
assert client.blpop(["queue"], 30), "it keeps other greenlets from running"
"""


@pytest.fixture(scope="module")
def instance():
    with running_instance(channels=True) as found:
        yield found


@pytest.mark.slow_after_first
@pytest.mark.parametrize("way", ["url", "tcp"])
@pytest.mark.parametrize("patch", PATCHES)
def test_commands_channels_and_waiting(instance, patch, way):
    done = subprocess.run([sys.executable, "-c", PATCHES[patch] + PROGRAM, getattr(instance, way)], capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
