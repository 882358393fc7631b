"""Every address may be one of IPv6: router, relay, hub, Redis port, metrics, and whoever connects to them."""

import re
import socket as names
import urllib.request

import pytest
import redis
import zmq

import shmcache
from shmcache.protocol.connections.families import connect
from tests.support.instance import running_instance, wait_until
from tests.support.ports import free_port
from tests.support.words import shmcache as command


@pytest.mark.slow
def test_all_ports() -> None:
    """A tcp client with channels, the command line, a Redis client, Prometheus, and a replica; what is printed can be used as it stands."""
    ports = {"listen": "tcp://[::1]:0", "resp": "[::1]:0", "metrics": "[::1]:0", "relay_listen": "tcp://[::1]:0", "channels": True}
    with running_instance(**ports) as primary:
        assert primary.tcp.startswith("tcp://[::1]:")
        with shmcache.connect(primary.tcp) as client, client.pubsub() as listener:
            listener.subscribe("news")
            client.set("k", "v")
            client.publish("news", "x")
            assert wait_until(lambda: listener.get_message(timeout=0.1, ignore_subscribe_messages=True), what="message")["data"] == b"x"
        done = command("get", "k", "--url", primary.tcp)
        assert done.stdout.strip() == b"v", done.stderr
        resp = re.search(r"RESP at \[::1\]:(\d+),", primary.ready_line)
        assert resp is not None
        with redis.Redis(host="::1", port=int(resp[1])) as client:
            assert client.get("k") == b"v"
        page = re.search(r"http://\[::1\]:\d+/metrics", primary.ready_line)
        assert page is not None
        assert b"shmcache_" in urllib.request.urlopen(page[0], timeout=20).read()
        with running_instance(listen="tcp://[::1]:0", replica_of=primary.tcp) as replica, shmcache.connect(replica.tcp) as client:
            wait_until(lambda: client.get("k") == b"v", 20, "copied")


def test_names_go_by_the_family_that_they_have(monkeypatch: pytest.MonkeyPatch) -> None:
    """One that has both is IPv4, as at the other end."""
    known = {"both": ["::1", "127.0.0.1"], "new": ["::1"]}
    monkeypatch.setattr(names, "getaddrinfo", lambda host, *_, **__: [(0, 1, 6, "", (ip, 0)) for ip in known[host]])
    port = free_port()
    with zmq.Context() as context, context.socket(zmq.DEALER) as socket:
        for endpoint, wanted in (("tcp://[::1]:7400", 1), ("tcp://127.0.0.1:7400", 0), ("tcp://localhost:7400", 0), ("tcp://both:7400", 0), ("tcp://new:7400", 1)):
            connect(socket, endpoint.replace("7400", str(port)), 30)
            assert socket.get(zmq.IPV6) == wanted, endpoint
