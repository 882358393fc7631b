"""A pytest plugin for `scripts/test-redis-py`: redis-py's tests get the classes of `shmcache.redis`."""

from collections import Counter

import redis
import redis.asyncio

import shmcache.redis.asyncio
from shmcache._engine import COMMANDS
from shmcache.redis import permits

reads = Counter()
# Most tests have a new connection and one read, so the handshake follows their first write.
permits.LOCAL_READS = {spec.name for spec in COMMANDS}


def counted(*arguments):
    reply = permits.read(*arguments)
    reads["sent" if reply is NotImplemented else "local"] += 1
    return reply


for theirs, ours in ((redis, shmcache.redis), (redis.asyncio, shmcache.redis.asyncio)):
    theirs.Redis = theirs.StrictRedis = ours.Redis
    theirs.from_url, ours.read = ours.from_url, counted


def pytest_terminal_summary(terminalreporter):
    terminalreporter.write_line(f"reads outside of pipelines: {dict(reads)}")
    assert reads["local"] > reads["sent"] / 2
