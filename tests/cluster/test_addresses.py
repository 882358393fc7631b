"""Behind mapped ports, and with IPv6 only, every address that a node gives out can be reached."""

import contextlib
import json
import sys
from dataclasses import dataclass
from pathlib import Path

import pytest
import redis

import shmcache
from shmcache.protocol.connections import curve
from tests.cluster.named_hosts import WITH_HOSTS_FILE, resolving
from tests.cluster.test_joining import write_certificate
from tests.support import netns, preloaded
from tests.support.etcd import etcd_cluster
from tests.support.firewall import map_ports
from tests.support.hosts import hosts
from tests.support.instance import wait_until
from tests.support.replica_set import SETTLE_S, memory_of
from tests.support.sharded import sharded_cluster
from tests.support.words import environment

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]
ROOT = Path(__file__).resolve().parents[2]
PORTS = (*range(7400, 7406), 6379, 6380, 26379, 26380, 9121)
NAMES = "::1 localhost\nfd77::2 b.test\nfd77::3 c.test\n10.77.0.3 c.test\nfd77::4 etcd.test\n"
"""No host has a route to the IPv4 address."""


@dataclass
class Place:
    bound: str
    public: str
    offset: int | None = None

    def options(self):
        """A port in `--advertise` implies the range."""
        is_mapped = self.offset is not None
        return {
            "listen": f"tcp://{self.bound}:{7400 if is_mapped else '7400-7405'}",
            "advertise": self.address(7400) if is_mapped else self.public,
            "resp": f"{self.bound}:6379",
            "metrics": f"{self.bound}:9121",
        }

    def address(self, port):
        return f"{self.public}:{port + (self.offset or 0)}"

    @property
    def router(self):
        return f"tcp://{self.address(7400)}"

    def resp(self, port=6379):
        return [self.public.strip("[]"), port + (self.offset or 0)]


def connect_by_ipv6(machines):
    """Two nodes are behind NAT, one of them at an address that only its own host has, as in a container."""
    for host in machines:
        lines = ["address flush dev eth0", f"address add fd77::{host.number + 1}/64 dev eth0 nodad"]
        netns.ip(namespace=host.namespace, lines=lines)
    netns.ip(
        namespace=machines[2].namespace, lines=["address add fd99::2/128 dev eth0 nodad preferred_lft 0"]
    )
    places = (
        Place("[::]", "[fd77::1]", 10_000),
        Place("b.test", "b.test"),
        Place("[fd99::2]", "c.test", -2_000),
    )
    for host, place, inner in zip(machines, places, ("fd77::1", "fd77::2", "fd99::2"), strict=False):
        map_ports(host.namespace, inner, {port + (place.offset or 0): port for port in PORTS})
    return places


def test_a_cluster_with_mapped_ports_and_ipv6_only_fails_over_and_grows(tmp_path):
    (tmp_path / "hosts").write_text(NAMES)
    with contextlib.ExitStack() as stack:
        machines = stack.enter_context(hosts(4))
        found = connect_by_ipv6(machines)
        prefixes = [
            [*netns.command_prefix(host.namespace), *WITH_HOSTS_FILE, str(tmp_path / "hosts")]
            for host in machines
        ]
        prefix_of = stack.enter_context(resolving(tmp_path / "hosts"))
        etcd = stack.enter_context(etcd_cluster(hosts=[("[fd77::4]", prefixes[3])]))
        secret, public = map(str, curve.generate(tmp_path / "keys", "node"))
        options = {
            "keys": tmp_path / "keys",
            "etcd_plaintext": True,
            "channels": True,
            "resp_protected": False,
        }
        certificate, key = write_certificate(tmp_path / "redis")
        key.chmod(0o600)
        options |= {"resp_tls_cert": certificate, "resp_tls_key": key, "failover_after": "5s"}
        cluster = stack.enter_context(
            sharded_cluster(etcd, ((1, 1), (1,)), starts=False, initial=1, **options)
        )
        places = dict(zip(cluster.nodes.values(), found, strict=True))
        for (node, place), host in zip(places.items(), machines, strict=False):
            node.prefix = prefix_of(host)
            node.options |= place.options() | {"etcd": etcd.option.replace("[fd77::4]", "etcd.test")}
            ports = {"resp_tls": 6380, "resp_sentinel": 26379, "resp_sentinel_tls": 26380}
            node.options |= {name: f"{place.bound}:{port}" for name, port in ports.items()}

        def run(*words, host=3, **more):
            variables = environment(SHMCACHE_SERVER_KEY=public, SHMCACHE_CLIENT_KEY=secret)
            # Only the product's modules are found from any directory.
            prefix = prefix_of(machines[host]) if words[1] in preloaded.MODULES else prefixes[host]
            return preloaded.run([*prefix, sys.executable, *words], env=variables, cwd=ROOT, **more)

        def command(*words):
            access = "--cluster", cluster.name, "--etcd", etcd.option, "--etcd-plaintext"
            return run("-m", "shmcache.cli", "cluster", *words, *access).returncode

        def status():
            """On a primary that does not reach its own public ports."""
            return run("-m", "shmcache.cli", "cluster", "status", "--name", last.name, host=2).returncode

        def check(host=3, **checks):
            run("-m", "tests.cluster.remote_client", json.dumps(checks), host=host, check=True)

        first, last = cluster.sets["s0"], cluster.nodes["s1a"]
        first.start()
        _, standby = first.settle()
        # It is refused for a moment after a slow answer from etcd.
        wait_until(lambda: command("failover", "--to", memory_of(standby).node.name) == 0, SETTLE_S)
        primary, replica = (places[node] for node in first.settle())
        assert primary is places[standby]
        kinds = [
            [replica.resp(port), primary.resp(port), primary.resp(data), replica.resp(data), data == 6380]
            for port, data in ((6379, 6379), (26379, 6379), (26380, 6380))
        ]
        check(native=[[replica.router, primary.router], "old"], sentinel=[kinds])

        for node in first.running():
            first.kill_processes(node)
        for node, place in places.items():
            node.options |= place.options() | {
                "resp_cluster": True,
                "resp_sentinel": "",
                "resp_sentinel_tls": "",
            }
        cluster.start()
        cluster.settle()
        assert command("add-set", "s1") == 0
        # Both sets take writes, but the new one has no standby.
        wait_until(lambda: status() == 3, SETTLE_S, "two primaries")
        check(
            redis_cluster=[
                [[[place.resp(port) for place in found], port == 6380] for port in (6379, 6380)],
                "old",
            ],
            native=[[place.router for place in reversed(found)], "new"],
            metrics=[[f"http://{place.address(9121)}/metrics" for place in found]],
        )
        check(host=2, local=[last.url, "local"])


def test_a_plain_primary_and_replica_behind_nat():
    with hosts(2) as machines, contextlib.ExitStack() as stack:
        places = [Place("0.0.0.0", host.address, 10_000) for host in machines]
        instances = []
        for host, place, more in zip(machines, places, ({}, {"replica_of": places[0].router}), strict=True):
            map_ports(host.namespace, host.address, {port + 10_000: port for port in PORTS})
            options = place.options() | more | {"resp_protected": False}
            instances.append(stack.enter_context(host.running_instance(**options)))
        with machines[1].inside(), redis.RedisCluster(*places[0].resp()) as client:
            assert [[node.host, node.port] for node in client.get_nodes()] == [places[0].resp()]
            client.set("k", "v")
            with shmcache.connect(instances[1].url) as copy:
                wait_until(lambda: copy.get("k") == b"v", SETTLE_S, "the copy")
            with redis.Redis(*places[0].resp()) as primary:
                assert primary.execute_command("ROLE")[2][0][:2] == [b"10.77.0.2", b"17400"]


def test_the_ipv6_wildcard_serves_both_families():
    """Also where the system's default is IPv6 only. No reply shows an IPv4 address in IPv6's form."""
    with hosts(2) as (host, _):
        with host.inside():
            Path("/proc/sys/net/ipv6/bindv6only").write_text("1")
        options = Place("[::]", "").options() | {"resp_protected": False}
        following = {"listen": "tcp://[::1]:7500", "resp": "[::1]:6380"}
        with host.running_instance(**options), host.running_instance(**following):
            for ip, address in (("10.77.0.1", "10.77.0.1"), ("::1", "[::1]")):
                checks = {
                    "native": [[f"tcp://{address}:7400"], ip],
                    "redis_cluster": [[[[[ip, 6379]], False]], ip],
                    "metrics": [[f"http://{address}:9121/metrics"]],
                }
                words = "-m", "tests.cluster.remote_client", json.dumps(checks)
                process = host.run(sys.executable, *words, env=environment(SHMCACHE_CURVE="off"), cwd=ROOT)
                assert process.wait() == 0
            with host.inside(), redis.Redis("::1", 6380) as replica, redis.Redis("::1", 6379) as primary:
                replica.execute_command("REPLICAOF", "::1", 7400)
                wait_until(lambda: replica.get("key0") == b"::1", SETTLE_S, "the copy")
                assert replica.execute_command("ROLE")[1:3] == [b"::1", 7400]
                assert primary.execute_command("ROLE")[2][0][:2] == [b"::1", b"7500"]
