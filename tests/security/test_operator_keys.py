"""With `--operator-keys`, an application's key uses the data but changes no role."""

from pathlib import Path

import pytest

import shmcache
from cli.doctor.security_checks import read_findings, security_checks
from cli.replication import relay_call
from shmcache.config import load
from shmcache.errors import ConfigError, ResponseError, ShmcacheError
from shmcache.protocol.connections import curve
from shmcache.protocol.connections.security import Security
from shmcache.protocol.wire import control
from shmcache.server.common.network.operators import Operators, check_operator_keys
from shmcache.server.supervisor.security_findings import findings
from tests.replication.pairs import primary, replica, role, status, wait_caught_up
from tests.support.etcd import etcd_cluster
from tests.support.instance import running_instance, wait_until
from tests.support.replica_set import SETTLE_S, despite_slow_etcd, memory_of, replica_set

DETACH = {"replica": "gone", "instance": "gone", "patience_ms": 1}
"""The arguments of a call that needs an operator's key."""


class Ring:
    """Key pairs that are all authorized. Only `operator` is on the list of operators."""

    def __init__(self, folder: Path):
        self.folder, self.operators = folder / "keys", folder / "operators"
        for name in ("a", "b", "operator", "application"):
            curve.generate(self.folder, name)
        curve.authorize(self.operators, self.public("operator").encode(), "operator")

    def secret(self, name):
        return str(self.folder / f"{name}.key")

    def public(self, name):
        return curve.public_key(self.folder / f"{name}.pub").decode()

    def options(self, name, peer):
        keys = {"server_key": self.secret(name), "peer_keys": self.folder / f"{peer}.pub"}
        return keys | {"curve": "on", "authorized": self.folder, "operator_keys": self.operators}

    def call(self, caller, endpoint, name, arguments, *, is_sealed=True):
        prepare = Security("on", self.secret(caller), peer_keys=self.public("a")).client
        return control.call(endpoint, name, arguments, SETTLE_S, prepare=prepare, is_sealed=is_sealed)


@pytest.fixture
def ring(tmp_path):
    return Ring(tmp_path)


def warnings_of(instance):
    return [check.name for check in security_checks(instance.name, read_findings(instance.name, SETTLE_S))]


@pytest.mark.slow
def test_a_pair_obeys_its_nodes_and_operators(ring):
    with primary(**ring.options("a", "b")) as one, replica(one, **ring.options("b", "a")) as two:
        assert not warnings_of(one)
        relay, fence = status(one)["relay"], {"epoch": 99, "router": ""}
        for name, arguments in (
            ("fence", fence),
            ("promoted", {"replica": status(two)["replica_id"], "epoch": 99}),
            ("hello", {"replica": "x", "name": "x", "router": "", "merge": False, "epoch": 1}),
        ):
            with pytest.raises(ResponseError, match="--operator-keys"):
                ring.call("application", relay, name, arguments)
        with pytest.raises(ShmcacheError, match="reserved for the relay"):
            ring.call("application", one.tcp, "role", {"replica": True, "epoch": 99}, is_sealed=False)
        assert len(ring.call("application", relay, "replicas", {})["replicas"]) == 1
        keys = {"server_key": ring.public("a"), "client_key": ring.secret("application")}
        with shmcache.connect(one.tcp, timeout=SETTLE_S, ack=1, ack_timeout=SETTLE_S, **keys) as client:
            assert client.set("key", 1)

        for former, successor in ((one, two), (two, one)):
            relay_call(former.name, "switchover", {"to": successor.name}, SETTLE_S)
            wait_caught_up(former, SETTLE_S)
            assert (role(former), role(successor)) == ("replica", "primary")
        assert ring.call("operator", relay, "detach", DETACH) == {}


def test_without_the_option_every_key_may_and_doctor_warns(ring):
    options = ring.options("a", "b")
    del options["operator_keys"]
    with primary(**options) as one:
        assert warnings_of(one) == [f"operator keys of {one.name}"]
        assert ring.call("application", status(one)["relay"], "detach", DETACH) == {}
    assert not findings(load({"listen": "tcp://127.0.0.1:0"}, environ={}))["lacks_operator_keys"]


@pytest.mark.slow
def test_a_cluster_fails_over_for_its_nodes_and_operators(ring):
    with etcd_cluster() as etcd:
        etcd.wait_ready()
        with replica_set(etcd, (1, 1), failover_after="3s", **ring.options("a", "a")) as nodes:
            for caller in ("operator", "a"):
                first, second = nodes.settle()
                agent = memory_of(first).node.agent
                with pytest.raises(ResponseError, match="--operator-keys"):
                    ring.call("application", agent, "hand_over", {})
                assert not ring.call("application", agent, "state", {})["is_handing_over"]
                despite_slow_etcd(ring.call, caller, agent, "hand_over", {})
                wait_until(lambda: memory_of(second).role == "primary", SETTLE_S)  # noqa: B023


def test_a_removed_key_is_refused_without_a_restart(ring):
    class Log:
        def __getattr__(self, _):
            return lambda *_, **__: None

    now = [0.0]
    security = Security("on", ring.secret("a"), str(ring.folder), ring.public("b"))
    security.check(["tcp://127.0.0.1:1"])
    operators = Operators(str(ring.operators), security, None, Log(), lambda: now[0])
    for name in ("a", "b", "operator"):
        operators.check(ring.public(name), "fence")
    (ring.operators / "operator.pub").unlink()
    now[0] += 2
    for key in (ring.public("operator"), ring.public("application"), ""):
        with pytest.raises(ResponseError, match="--operator-keys"):
            operators.check(key, "fence")


def test_the_option_needs_its_list_and_curve(ring):
    with pytest.raises(ConfigError, match=r"operator_keys: .*No such file"):
        check_operator_keys(str(ring.folder / "missing"), "on", [])
    with pytest.raises(Exception, match="does not use CURVE"), running_instance(operator_keys=ring.operators):
        pass
