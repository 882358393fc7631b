"""A client in somebody else's program, which forks, closes descriptors, handles signals, and is started where sockets cannot be seen."""

import gc
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator

import pytest

import shmcache
from shmcache.errors import ConfigError, InstanceNotFound, Unavailable
from tests.support.instance import RunningInstance, running_instance, wait_until


@pytest.fixture(scope="module")
def instance() -> Iterator[RunningInstance]:
    with running_instance(workers=1, memory="64MB", listen="tcp://127.0.0.1:0", resp="127.0.0.1:0") as running:
        yield running


def run(program: str, *words: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run([sys.executable, "-c", program, *words], capture_output=True, text=True, timeout=60, check=False)


DAEMON = """
import gc, os, socket, sys
import shmcache
client = shmcache.connect(sys.argv[1], timeout=10)
client.set("before", 1)
client.publish("channel", "m")
os.closerange(3, 256)
mine = [end for _ in range(20) for end in socket.socketpair()]
assert client.set("after", "x" * 100_000)
assert client.get("after") == b"x" * 100_000
client.publish("channel", "m")
client.close()
del client
gc.collect()
for end in mine:
    end.setblocking(False)
    try:
        print("received", end.recv(100))
    except BlockingIOError:
        pass
print("done")
"""


@pytest.mark.parametrize("way", ["url", "tcp"])
def test_a_program_may_close_all_descriptors(instance: RunningInstance, way: str):
    """As a daemon does when it begins. The client connects anew, and touches no file that has one of its numbers now."""
    result = run(DAEMON, getattr(instance, way))
    assert result.stdout == "done\n", result.stderr


FORKS = """
import os, sys, time
import shmcache
client = shmcache.connect(sys.argv[1])
client.set("k", 1)
child = os.fork()
if child == 0:
    os.close(1)
    time.sleep(60)
print(child, flush=True)
time.sleep(60)
"""


def test_a_child_does_not_hide_its_parents_death(instance: RunningInstance):
    """The worker takes the line of a killed client back, although a forked child of it lives on."""
    with shmcache.connect(instance.url) as client:

        def connected() -> int:
            return int(client.info("clients")["connected_clients"])

        client.ping()
        before = connected()
        with subprocess.Popen([sys.executable, "-c", FORKS, instance.url], stdout=subprocess.PIPE, text=True) as parent:
            assert parent.stdout is not None
            child = int(parent.stdout.readline())
            try:
                wait_until(lambda: connected() > before, 10, "the line of the new client")
                parent.kill()
                parent.wait()
                wait_until(lambda: connected() == before, 10, "the end of its line")
                os.kill(child, 0)
            finally:
                os.kill(child, signal.SIGKILL)


def test_finalizers_and_signal_handlers_may_call_the_client(instance: RunningInstance, monkeypatch: pytest.MonkeyPatch):
    """Also while the same thread is attaching: nothing waits for itself."""
    client = shmcache.connect(instance.url)
    client.close()
    found, has_begun = [], []

    class Loud:
        def __del__(self) -> None:
            found.append(client.get("missing"))

    open_reader = shmcache.client.routing.local_route.open_reader

    def interrupted(*words: object, **options: object) -> object:
        if not has_begun:
            has_begun.append(True)
            Loud()
            gc.collect()
            signal.raise_signal(signal.SIGUSR1)
        return open_reader(*words, **options)

    monkeypatch.setattr("shmcache.client.routing.local_route.open_reader", interrupted)
    former = signal.signal(signal.SIGUSR1, lambda *_: found.append(client.set("from", "a handler")))
    try:
        assert client.set("k", "v")
    finally:
        signal.signal(signal.SIGUSR1, former)
    assert found == [None, True]
    assert client.get("k") == b"v"
    client.close()


def test_sockets_that_cannot_be_seen_are_named(instance: RunningInstance):
    """In a container, or a service with PrivateTmp, reads go on and a write says why it does not."""
    (path,) = [endpoint.removeprefix("line://") for endpoint in instance.snapshot().shards[0].endpoints if endpoint.startswith("line://")]
    with shmcache.connect(instance.url, timeout=0.2) as client:
        assert client.get("nothing") is None
        os.rename(path, f"{path}.hidden")
        try:
            with pytest.raises(Unavailable, match=f"the socket {path} does not exist.*PrivateTmp"):
                client.set("k", "v")
        finally:
            os.rename(f"{path}.hidden", path)
        assert client.set("k", "v")


@pytest.mark.parametrize(
    ("url", "error", "message"),
    [
        ("redis://:secret@localhost:6379/0", ConfigError, "address of a Redis port.*shm://NAME"),
        ("localhost:7400", ConfigError, "is tcp://localhost:7400 meant"),
        ("nosuch", ConfigError, "is shm://nosuch meant"),
        ("shm://nosuch", InstanceNotFound, "instances on this host: .*shmcache serve --name nosuch"),
    ],
)
def test_wrong_addresses_say_what_is_meant(instance: RunningInstance, url: str, error: type[Exception], message: str):
    with pytest.raises(error, match=message) as raised:
        shmcache.connect(url)
    assert "secret" not in str(raised.value)


@pytest.mark.parametrize(
    ("url", "error", "message"),
    [
        ("localhost:7400", ConfigError, "is tcp://localhost:7400 meant"),
        ("memory:", ConfigError, "is memory:// meant"),
        ("memory", InstanceNotFound, "has the address memory://"),
    ],
)
def test_a_wrong_variable_says_what_is_meant(monkeypatch: pytest.MonkeyPatch, url: str, error: type[Exception], message: str):
    monkeypatch.setenv("SHMCACHE_URL", url)
    with pytest.raises(error, match=message):
        shmcache.connect()


def test_a_redis_port_is_recognised(instance: RunningInstance):
    """Its number is easily taken for the router's."""
    began = time.monotonic()
    with pytest.raises(Unavailable, match=r"is a Redis port.*--listen"):
        shmcache.connect(f"tcp://127.0.0.1:{instance.resp_port}", timeout=0.3)
    assert time.monotonic() - began < 30


def test_the_package_lists_what_it_offers():
    assert {"Client", "Pipeline", "aio", "connect", "errors"} <= {*dir(shmcache)}


def test_nothing_is_asked_for_no_keys(instance: RunningInstance):
    for url in (instance.url, instance.tcp):
        with shmcache.connect(url) as client:
            assert client.mget([]) == []
