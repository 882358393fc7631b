"""What a program imports with the client, and when (docs/internals/client.md)."""

import subprocess
import sys
from collections.abc import Iterator

import pytest

from tests.support.instance import RunningInstance, running_instance

PRELUDE = """
import sys
import shmcache
from shmcache import Cache

url = sys.argv[1]


class ImportLog:
    def find_spec(self, name, *_):
        late.append(name)


late = []
"""

LOCAL = """
cache, client = Cache(url, prefix="imports:"), shmcache.Client(url)
sys.meta_path.insert(0, ImportLog())


@cache.memoize(ttl=60)
def double(number):
    return 2 * number


assert cache.get("missing") is None
cache.set("key", 1)
assert cache.get("key") == 1
assert double(2) == double(2) == 4
with cache.lock("lock"), client.lock("imports:other"):
    cache.set_many(dict.fromkeys("abcdefgh", 1))
with client.pubsub(ignore_subscribe_messages=True) as subscriber:
    subscriber.subscribe("imports")
    assert client.publish("imports", "hello") == 1
    assert next(subscriber.listen())["data"] == b"hello"
cache.clear()
cache.close()
assert not (heavy := {"zmq", "asyncio"} & sys.modules.keys()), heavy
assert not late, late
"""

REMOTE = """
client = shmcache.Client(url)
sys.meta_path.insert(0, ImportLog())
assert client.get("imports:missing") is None
with client.pubsub() as subscriber:
    subscriber.subscribe("imports")
assert not [name for name in late if name.startswith(("zmq", "shmcache"))], late
"""

WITH_ASYNCIO = """
{}
cache = Cache(url, prefix="imports:")
{}
import asyncio


async def main():
    async with cache.lock("lock"):
        pass


asyncio.run(main())
assert not late, late
"""


@pytest.fixture(scope="module")
def instance() -> Iterator[RunningInstance]:
    with running_instance(workers=2, memory="64MB", channels=True) as running:
        yield running


def run(program: str, url: str) -> None:
    done = subprocess.run(
        [sys.executable, "-c", PRELUDE + program, url],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert done.returncode == 0, done.stderr


def test_a_local_program_needs_neither_zmq_nor_asyncio(instance: RunningInstance) -> None:
    """Its calls import nothing either, so the first one may be in a signal handler."""
    run(LOCAL, instance.url)


def test_a_tcp_client_imports_zmq_when_it_is_created(instance: RunningInstance) -> None:
    run(REMOTE, instance.tcp)


@pytest.mark.parametrize(
    "lines", [("import asyncio", "sys.meta_path.insert(0, ImportLog())"), ("", "")], ids=["before", "after"]
)
def test_asyncio_may_be_imported_before_or_after_a_cache_is_created(
    instance: RunningInstance, lines: tuple[str, str]
) -> None:
    """If it comes first, the calls import nothing."""
    run(WITH_ASYNCIO.format(*lines), instance.url)
