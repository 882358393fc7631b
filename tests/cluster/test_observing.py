"""`top`, the page, metrics, `history`, `status`, `stats` and `doctor` on real nodes."""

import json
import socket
from dataclasses import replace
from pathlib import Path

import pytest
import redis

import shmcache
from shmcache.cli.doctor import cluster_checks, cluster_facts
from shmcache.cli.status import as_text, describe
from shmcache.errors import Unavailable
from shmcache.observation.cluster_status import read_status
from shmcache.observation.history import read_history
from shmcache.protocol.connections import curve
from tests.cli.test_doctor_instances import await_events
from tests.cli.test_doctor_instances import found as doctor
from tests.metrics.test_endpoint import one, scrape
from tests.metrics.test_page import cli, expect
from tests.support.browser import chromium
from tests.support.etcd import etcd_cluster
from tests.support.instance import wait_until
from tests.support.replica_set import SETTLE_S, agent_call, memory_of, replica_set, request_failover
from tests.support.signals import stopped

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def nodes(etcd):
    """Its tests come last, so that it does not run beside those with nodes of their own."""
    with replica_set(etcd, (2, 1), failover_after="10s", metrics="0", resp="0") as found:
        yield found


def name(node):
    return node.options["node_name"]


def metric(node, family, **labels):
    of_set = {"cluster_name": node.options["cluster"], "replica_set": "s0"}
    return one(scrape(node), f"cluster_{family}", **of_set, **labels)


def events(node, kind):
    return [event["text"] for event in read_history(node.name)["events"] if event["kind"] == kind]


def test_doctor_uses_the_keys_of_the_node(etcd, tmp_path):
    """Each node knows only the other one's key. The standby has another `failover_after`."""
    with replica_set(etcd, (1, 1), starts=False, curve="on", failover_after="10s") as nodes:
        for letter in "ab":
            curve.generate(tmp_path, letter)
        for own, other in ("ab", "ba"):
            key = curve.public_key(tmp_path / f"{other}.pub")
            curve.authorize(tmp_path / own, key, other)
            files = {"server_key": str(tmp_path / f"{own}.key"), "authorized": str(tmp_path / own)}
            nodes.nodes[own].options |= files | {"peer_keys": str(tmp_path / f"{other}.pub")}
        nodes.nodes["a"].start()
        nodes.nodes["b"].start(failover_after="12s")
        primary, _ = nodes.settle()
        checks = doctor(primary)
        assert checks[f"node b from {primary.name}"].level == "ok"
        assert checks["set options"].finding == "failover_after: 10 s on a / 12 s on b"


def test_lost_writes_and_a_lost_etcd_show_on_the_page():
    options = {"failover_after": "3s", "metrics": "0", "page": "0", "ephemeral": False}
    with etcd_cluster() as etcd, replica_set(etcd, (1, 1), starts=False, **options) as nodes:
        etcd.wait_ready()
        nodes.start()
        former, primary = nodes.settle()
        with shmcache.connect(former.url, timeout=30) as client, stopped(former.child_pid("relay")):
            client.set("lost", 1)
            with stopped(former.child_pid("agent")):
                nodes.primary(other_than=former)
                with pytest.raises(Unavailable):
                    client.execute_command("SET", "late", 1, timeout=2.5)
        nodes.settle()
        loss = wait_until(lambda: read_status(former.name)["last_loss"], SETTLE_S)
        assert '"lost"' in Path(loss["file"]).read_text()
        assert metric(former, "fenced_writes_total", shard="0") >= 1
        wait_until(lambda: metric(former, "last_loss_writes") == 1, SETTLE_S)
        await_events(former, "writes_lost")

        # The count outlives the relay, and a restart repeats no event.
        nodes.kill_processes(former)
        former.start()
        nodes.settle()
        assert read_status(former.name)["lost_writes"] == len(events(former, "writes_lost")) == 1

        with chromium() as browser:
            browser.get(cli("page", former.name).stdout.strip())
            expect(browser, "cluster", f"unplanned failover from {name(former)} to {name(primary)}")
            expect(browser, "status", loss["file"])
            etcd.kill()
            expect(browser, "status", "no failover without etcd")
            nodes.kill_host(primary)
            expect(browser, "status", f"no primary: node {name(primary)} has been silent")
        await_events(former, "etcd_lost", "no_primary")
        assert metric(former, "has_etcd") == metric(former, "has_lease") == 0
        checks = doctor(former)
        assert checks["etcd"].level == "fail"
        assert checks[f"node {name(primary)} from {former.name}"].finding.startswith("no port answers")


def test_every_tool_shows_a_planned_failover(nodes):
    former, primary = nodes.settle()
    request_failover(former)
    nodes.primary(other_than=former)
    nodes.settle()
    wait_until(lambda: metric(primary, "has_lease"), SETTLE_S)
    text = f"planned failover from {name(former)} to {name(primary)}, epoch 3: on request"
    for node, role in ((primary, "primary"), (former, "standby")):
        assert wait_until(lambda node=node: events(node, "failover"), SETTLE_S) == [text]
        assert len(events(node, "joined")) == 1
        wait_until(lambda node=node, role=role: metric(node, "role", role=role), SETTLE_S)
        assert metric(node, "has_lease") == (node is primary)
        assert [metric(node, "failovers_total", kind=kind) for kind in ("planned", "unplanned")] == [1, 0]
        assert text in as_text(describe(node.name, 0))
    assert 0 < metric(primary, "lease_left_seconds") <= 8
    assert metric(former, "info", node_name=name(former), primary=name(primary), standby=name(former))
    family = "shmcache_replica_connected"
    wait_until(lambda: family not in scrape(former), SETTLE_S, "no former replicas", pause_s_max=1)

    def top():
        found = json.loads(cli("top", "--once", "--json", "--url", former.tcp).stdout)
        return found if not found["warnings"] else None

    view = wait_until(top, SETTLE_S, "a view without warnings", pause_s_max=1)
    assert (view["cluster"]["role"], view["cluster"]["last_failover"]["text"]) == ("standby", text)
    assert [(row["kind"], row["name"]) for row in view["replication"]] == [("upstream", name(primary))]
    stats = json.loads(cli("stats", "--json", "--url", primary.tcp).stdout)["cluster"]
    assert (stats["role"], stats["standby"], stats["fenced_writes"]) == ("primary", name(former), 0)
    page = (Path(__file__).parents[2] / "docs/reference/metrics.md").read_text()
    assert not [field for field in stats if f"`{field}`" not in page]


def test_doctor_finds_differences_within_the_set(nodes):
    primary, standby = nodes.settle()
    checks = doctor(primary)
    assert checks["etcd"].finding.startswith("1 of 1 address(es) answer, version 3.")
    peer = checks[f"node {name(standby)} from {primary.name}"]
    assert peer.finding == "agent, router, relay, log stream, Redis port answer"
    assert checks["set options"].finding == "no difference between 2 of 2 node(s)"
    assert (checks["set size"].level, checks["set hosts"].level) == ("warn", "warn")
    with redis.Redis(port=standby.resp_port) as client:
        client.execute_command("ACL", "SETUSER", "reader", "on", ">secret", "+get")
        client.config_set("maxmemory-policy", "noeviction")
        client.config_set("maxmemory", "32mb")
    for part in (f"32.0 MB on {name(standby)}", f"noeviction on {name(standby)}", "ACL users: digest"):
        # A process that needs over a second to answer is left out of the comparison.
        wait_until(lambda part=part: part in doctor(primary)["set options"].finding, SETTLE_S, part)


def test_doctor_names_the_port_or_name_that_fails(nodes, monkeypatch):
    primary, standby = nodes.settle()
    memory, security = memory_of(primary), agent_call(primary, "settings")["security"]

    def check(**changes):
        peer = cluster_facts.ask_node(replace(memory.nodes[name(standby)], **changes), memory, security)
        return cluster_checks.check_peer("x", peer)

    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        address = f"tcp://127.0.0.1:{closed.getsockname()[1]}"
        assert check(agent=address).finding == f"agent at {address}: Connection refused"
        assert check(router=address).finding == f"router at {address}: Connection refused"
    assert check(agent=memory.node.agent).finding.endswith("another node answers there")

    def fail(*_arguments, **_options):
        raise socket.gaierror(socket.EAI_NONAME, "unknown name")

    monkeypatch.setattr(socket, "getaddrinfo", fail)
    assert check(router="tcp://b.invalid:1").finding == "its name does not resolve: b.invalid (unknown name)"


def test_a_stopped_agent_does_not_look_healthy(nodes):
    _, standby = nodes.settle()
    with stopped(standby.child_pid("agent")):
        await_events(standby, "agent_stalled")
        assert "! the agent has not run for" in as_text(describe(standby.name, 0))
        wait_until(lambda: metric(standby, "role", role="unknown"), SETTLE_S)
        assert one(scrape(standby), "up", process="agent") == 0
    await_events(standby, "agent_resumed")
    wait_until(lambda: one(scrape(standby), "up", process="agent"), SETTLE_S)
