"""While DNS hangs, the last known addresses are used, and no lookup blocks a loop or outlasts a timeout.

The lookups hang until the test ends, so a caller that waits for one fails by the test's time limit.
"""

import asyncio
import contextlib
import os
import signal
import socket
import uuid
from pathlib import Path

import pytest

import shmcache
import shmcache.aio
from shmcache.cluster.etcd import Etcd
from shmcache.cluster.settings import EtcdSettings
from shmcache.errors import CacheTimeout, Unavailable
from shmcache.protocol.connections.host_addresses import Unresolved, addresses_of
from shmcache.protocol.wire import control
from tests.cluster.dns_hooks import sitecustomize
from tests.support.instance import running_instance, wait_until
from tests.support.ports import free_port
from tests.support.replica_set import SETTLE_S, memory_of, replica_set
from tests.support.words import in_process

pytestmark = pytest.mark.timeout(180)


class Dns:
    def __init__(self, folder):
        self._folder = folder
        self.environment = {"TEST_DNS": str(folder), "PYTHONPATH": str(Path(sitecustomize.__file__).parent)}

    def add(self):
        """A name that this process has never looked up."""
        name = f"h{uuid.uuid4().hex[:10]}.test"
        self.point(name, "127.0.0.1")
        return name

    def point(self, name, address):
        (self._folder / "new").write_text(address)
        (self._folder / "new").replace(self._folder / name)

    def remove(self, name):
        (self._folder / name).unlink()

    def hang(self):
        (self._folder / "down").touch()

    def recover(self):
        (self._folder / "down").unlink(missing_ok=True)


@pytest.fixture
def dns(tmp_path, monkeypatch):
    monkeypatch.setenv("TEST_DNS", str(tmp_path))
    monkeypatch.setattr(socket, "getaddrinfo", sitecustomize.getaddrinfo)
    found = Dns(tmp_path)
    yield found
    found.recover()


def test_an_address_outlasts_an_outage_but_not_its_name(dns):
    name = dns.add()
    assert addresses_of(name, SETTLE_S) == ("127.0.0.1",)
    dns.hang()
    dns.point(name, "127.0.0.2")
    assert addresses_of(name, 3600) == ("127.0.0.1",)
    dns.recover()
    wait_until(lambda: addresses_of(name) == ("127.0.0.2",), SETTLE_S)
    dns.remove(name)
    with pytest.raises(Unresolved, match="Name or service not known"):
        wait_until(lambda: not addresses_of(name), SETTLE_S)


def test_every_caller_keeps_its_timeout_if_no_address_is_known(dns, capsys):
    host = f"{dns.add()}:{free_port()}"
    url = f"tcp://{host}?curve=off"
    dns.hang()

    async def get():
        async with shmcache.aio.connect(url, timeout=0.1) as client:
            await client.get("key")

    with pytest.raises(Unavailable, match="cannot resolve"):
        asyncio.run(get())
    with pytest.raises(Unavailable, match="cannot resolve"), shmcache.connect(url, timeout=0.1) as client:
        client.get("key")
    with pytest.raises(CacheTimeout, match="cannot resolve"):
        control.call(f"tcp://{host}", "topology", {}, 0.1)
    with contextlib.closing(Etcd(EtcdSettings(urls=(f"http://{host}",)), "/")) as etcd:
        with pytest.raises(Unavailable, match="cannot resolve"):
            etcd.read(0.1)
    assert b"cannot resolve" in in_process(capsys, "stats", url, "--timeout", 0.1).stderr


@pytest.mark.slow
def test_an_asyncio_client_follows_its_server_to_another_address(dns):
    name, port = dns.add(), free_port()

    async def run():
        client = shmcache.aio.connect(f"tcp://{name}:{port}?curve=off", timeout=1)
        async with contextlib.aclosing(client):
            for address in "127.0.0.1", "127.0.0.2":
                dns.point(name, address)
                with running_instance(listen=f"tcp://{address}:{port}"):
                    while True:
                        with contextlib.suppress(CacheTimeout, Unavailable):
                            assert await client.get("key") is None
                            break
                    await client.set("key", 1)

    asyncio.run(run())


@pytest.mark.slow
def test_a_set_fails_over_while_dns_hangs(etcd, dns):
    url = etcd.option.replace("127.0.0.1", dns.add())
    options = {"curve": "off", "etcd_plaintext": True, "channels": True}
    with replica_set(etcd, (1, 1, 1), starts=False, **options) as nodes:
        for node in nodes.nodes.values():
            node.options |= {"advertise": dns.add(), "etcd": url}
            node.environment |= dns.environment
        nodes.start()
        primary, standby, other = nodes.settle()
        wait_until(lambda: all(len(memory_of(node).addresses) == 4 for node in nodes.running()), SETTLE_S)
        with shmcache.connect(f"{memory_of(primary).node.router}?curve=off", timeout=SETTLE_S) as client:
            client.set("before", 1)
            dns.hang()
            # Their successors have never looked a name up.
            os.kill(standby.child_pid("agent"), signal.SIGKILL)
            os.kill(other.child_pid("router"), signal.SIGKILL)
            relay = other.child_pid("relay")
            nodes.kill_host(primary)
            assert nodes.settle() == [standby, other]
            assert client.with_options(ack=1).set("after", 1)
        with shmcache.connect(f"{other.tcp}?direct=true", timeout=SETTLE_S) as forwarded:
            assert forwarded.incr("after") == 2
        with shmcache.connect(other.url, timeout=SETTLE_S) as near, near.pubsub() as subscriber:
            subscriber.subscribe("news")
            with shmcache.connect(standby.url, timeout=SETTLE_S) as far:
                wait_until(lambda: (far.publish("news", 1), subscriber.get_message(timeout=0.2))[1], SETTLE_S)
        assert other.child_pid("relay") == relay
