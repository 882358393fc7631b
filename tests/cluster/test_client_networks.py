"""Failovers for clients with CURVE, with IPv6, with DNS names, and without a path to the advertised names."""

import contextlib
import subprocess
import sys

import pytest

import shmcache
from shmcache.errors import NotAuthorized
from shmcache.protocol.connections import curve
from tests.cluster.applications import OUTAGE_PAUSE_S, Applications, frozen, hand_over, url_of
from tests.cluster.named_hosts import NamedHosts, named_hosts
from tests.support import netns
from tests.support.ports import free_port
from tests.support.replica_set import SETTLE_S, replica_set, request_failover

pytestmark = pytest.mark.slow


def test_nodes_with_keys_of_their_own(etcd, tmp_path):
    authorized, peers = tmp_path / "authorized", tmp_path / "peers"
    peers.mkdir()
    public = {}
    for name in ("a", "b", "client", "stranger"):
        curve.generate(tmp_path, name)
        public[name] = tmp_path / f"{name}.pub"
        if name != "stranger":
            curve.authorize(authorized, curve.public_key(public[name]), name)
    options = {"curve": "on", "authorized": str(authorized), "peer_keys": str(peers), "channels": True}
    with replica_set(etcd, workers=(2, 1), starts=False, **options) as nodes:
        urls = {}
        for number, (name, node) in enumerate(nodes.nodes.items(), 2):
            listen = f"tcp://127.0.0.{number}:{free_port()}"
            node.options |= {"server_key": str(tmp_path / f"{name}.key"), "listen": listen}
            (peers / f"127.0.0.{number}.pub").write_text(public[name].read_text())
            urls[node] = f"{listen}?server_key={public[name]}"
        nodes.start()
        primary, _ = nodes.settle()
        both, key = ",".join(urls.values()), str(tmp_path / "client.key")
        with pytest.raises(NotAuthorized):
            shmcache.connect(both, client_key=str(tmp_path / "stranger.key"), timeout=SETTLE_S)
        with (
            Applications(both, urls[primary], pause_s=OUTAGE_PAUSE_S, client_key=key) as applications,
            shmcache.connect(urls[primary], client_key=key, timeout=SETTLE_S) as client,
            client.pubsub(ignore_subscribe_messages=True) as subscriber,
        ):
            subscriber.subscribe("news")
            applications.progress()
            with frozen(nodes.primary()):
                applications.progress()
                assert subscriber.get_message(timeout=SETTLE_S)["type"] == "missed"
                assert client.publish("news", "after") == 1
        applications.check(nodes.settle()[0])


def test_ipv6(etcd):
    with replica_set(etcd, workers=(2, 1), starts=False, failover_after="10s") as nodes:
        for node in nodes.nodes.values():
            node.options["listen"] = f"tcp://[::1]:{free_port()}"
        nodes.start()
        nodes.settle()
        with Applications(url_of(nodes)) as applications:
            applications.progress()
            hand_over(nodes)
            applications.progress()
        assert not applications.errors


COUNTER = """
import sys, shmcache
client = shmcache.connect(sys.argv[1], curve="off", timeout=60)
for line in sys.stdin:
    client.set(line, 0)
    print(client.incr(line), client._route.nodes.current[0].address, flush=True)
"""


@contextlib.contextmanager
def remote_client(prefix, url):
    """Yields a function that makes it write, and returns the address that it used."""
    command = [*prefix, sys.executable, "-c", COUNTER, url]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:

        def write():
            print("key", file=process.stdin, flush=True)
            count, address = process.stdout.readline().split()
            assert count == "1"
            return address

        yield write


def test_names_are_resolved_again_and_unknown_names_leave_the_forwarding_node():
    with named_hosts() as place:
        nodes = place.nodes
        primary, standby, third = nodes.settle()
        name = f"tcp://{primary.options['advertise']}:7400"
        by_number = f"tcp://{place.wires[place.host_of(third)].address}:7400"
        without_names = netns.command_prefix(place.wires[NamedHosts.ETCD_HOST].namespace)
        with remote_client(third.prefix, name) as named, remote_client(without_names, by_number) as numbered:
            assert (named(), numbered()) == (name, by_number)
            with frozen(primary):
                assert (named(), numbered()) == (f"tcp://{standby.options['advertise']}:7400", by_number)
            nodes.kill_host(primary)
            place.move(primary, NamedHosts.SPARE_HOST)
            primary.start()
            request_failover(nodes.settle()[0], to=primary.options["node_name"])
            assert nodes.primary(other_than=standby) is primary
            assert (named(), numbered()) == (name, by_number)
