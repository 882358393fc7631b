"""The private memory of idle channels."""

import json
import subprocess
import sys

import psutil
import pytest
import redis

from tests.support.instance import running_instance

CHANNELS, VALUE_BYTES = 24, 900_000
PROGRAM = f"""
import json, re, sys
import shmcache

def private_bytes():
    texts = [open(f"/proc/{{pid}}/status").read() for pid in ("self", sys.argv[2])]
    return [int(re.search(r"RssAnon:\\s*(\\d+)", text)[1]) << 10 for text in texts]

def exchange(client):
    assert client.set("key", value, get=True) == value

value = b"v" * {VALUE_BYTES}
first, *others = [shmcache.connect(sys.argv[1], timeout=60) for _ in range({CHANNELS} + 1)]
for client in (first, *others):
    client.set("key", 1)
first.set("key", value)
exchange(first)
before = private_bytes()
for client in others:
    exchange(client)
print(json.dumps([now - then for now, then in zip(private_bytes(), before)]))
"""


@pytest.mark.timeout(120)
def test_idle_channels_keep_no_large_buffers():
    """Each channel carries a large request and a large reply. Neither side keeps memory for each channel."""
    with running_instance() as instance:
        command = [sys.executable, "-c", PROGRAM, instance.url, str(instance.worker_pid())]
        client, worker = json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout)
    assert max(client, worker) < CHANNELS * VALUE_BYTES / 2


@pytest.mark.slow
def test_the_redis_port_keeps_no_large_buffer_for_each_thread_and_shard():
    workers, value = 32, b"v" * 250_000
    with running_instance(workers=workers, memory="256MB", resp="127.0.0.1:0") as instance:
        gateway = psutil.Process(instance.child_pid("gateway"))
        clients = [redis.Redis("127.0.0.1", instance.resp_port) for _ in range(workers // 4)]

        def private_bytes_after(value):
            for client in clients:
                for key in range(4 * workers):
                    client.set(key, value)
            memory = gateway.memory_info()
            return memory.rss - memory.shared

        before = private_bytes_after(b"small")
        growth = private_bytes_after(value) - before
        for client in clients:
            client.close()
    assert growth < len(clients) * workers * len(value) / 2
