"""`cluster status` and CKQUORUM name a port that a firewall blocks."""

import json

import pytest
import redis

from tests.support import netns
from tests.support.etcd import etcd_cluster
from tests.support.firewall import dropping
from tests.support.hosts import hosts
from tests.support.instance import wait_until
from tests.support.replica_set import SETTLE_S, replica_set
from tests.support.words import in_process


@pytest.mark.slow
def test_reports_name_each_blocked_port(capsys):
    options = {"curve": "off", "etcd_plaintext": True, "failover_after": "3s"}
    with (
        hosts(2) as pair,
        etcd_cluster(hosts=[(pair[1].address, netns.command_prefix(pair[1].namespace))]) as etcd,
        replica_set(etcd, (1, 1), starts=False, **options) as nodes,
    ):
        a, b = nodes.nodes.values()
        for node, host in zip((a, b), pair, strict=True):
            node.prefix = netns.command_prefix(host.namespace)
            node.options["listen"] = f"tcp://{host.address}:7400"
            node.options["relay_listen"] = f"tcp://{host.address}:7410"
            node.options |= {"resp": f"{host.address}:6379", "resp_protected": "no"}

        def status():
            with pair[1].inside():
                done = in_process(capsys, "cluster", "status", "--json", "--name", b.name)
            return json.loads(done.stdout)["sets"][0]

        def quorum():
            with pair[1].inside(), redis.Redis(pair[1].address) as port:
                try:
                    return str(port.execute_command("SENTINEL", "CKQUORUM", "s0"))
                except redis.ResponseError as error:
                    return str(error)

        with pair[1].inside():
            etcd.wait_ready()
        a.start()
        with dropping(pair[0].namespace, "tcp dport 7410"):
            b.start()
            wait_until(lambda: ":7410: open that port" in str(status()["nodes"][1]["problems"]), SETTLE_S)
        wait_until(lambda: status()["health"] == "ok", SETTLE_S)
        for kind, number in (("client", 7400), ("Redis", 6379)):
            wait_until(lambda: "can be reached" in quorum(), SETTLE_S)
            cause = f"the {kind} port of node a"
            with dropping(pair[0].namespace, f"tcp dport {number}"):
                wait_until(lambda cause=cause: cause in str(status()["cause"]), SETTLE_S)
                assert status()["health"] == "no_writes"
                wait_until(lambda cause=cause: cause in quorum(), SETTLE_S)
