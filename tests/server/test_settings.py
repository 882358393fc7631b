"""Settings of the processes, as the supervisor makes them."""

import json
from dataclasses import replace
from pathlib import Path

from shmcache.cluster.settings import EtcdSettings
from shmcache.config import load
from shmcache.server.common.settings import (
    GatewaySettings,
    HubSettings,
    KeeperSettings,
    MetricsSettings,
    RelaySettings,
    RestoreSettings,
    RouterSettings,
    Settings,
    WorkerSettings,
)
from shmcache.server.supervisor.plan import make_plan, needs_keeper
from shmcache.server.supervisor.processes import AGENT, KINDS, RELAY, WORKER

TYPES: dict[str, type[Settings]] = {
    "worker": WorkerSettings, "router": RouterSettings, "relay": RelaySettings, "hub": HubSettings, "keeper": KeeperSettings,
    "gateway.process": GatewaySettings, "metrics": MetricsSettings,
}  # fmt: skip


def test_all_settings_survive_json() -> None:
    """The way to a process in an interpreter of its own."""
    config = load(
        {"workers": "2", "resp": "127.0.0.1:0", "resp_tls": "127.0.0.1:1", "resp_tls_cert": "c", "resp_tls_key": "k", "resp_processes": "2",
         "metrics": "1", "data_dir": "d", "peers": "tcp://127.0.0.1:7", "node": "3"}, environ={},
    )  # fmt: skip
    plan = make_plan(config, {0, 1}, Path("/tmp/x"), -1, 1)
    made = {kind: kind.settings(config, plan) for kind in KINDS}
    node = load({"cluster": "c", "replica_set": "s", "etcd": "http://127.0.0.1:2379", "listen": "tcp://127.0.0.1:7"}, environ={})
    (agent,) = AGENT.settings(node, make_plan(node, {0}, Path("/tmp/x"), -1, 1))
    sent = json.loads(json.dumps(agent.etcd))
    assert EtcdSettings.from_json(sent) == EtcdSettings(urls=("http://127.0.0.1:2379",))
    made[AGENT] = [replace(agent, etcd=sent)]
    assert [len(made[kind]) for kind in KINDS] == [2, 1, 1, 1, 1, 1, 2, 1]
    made[WORKER] = [replace(made[WORKER][0], restore=RestoreSettings(snapshot=2, segments=(3, 4), until_ms=0))]
    for kind in KINDS:
        assert kind is AGENT or kind.module.removeprefix("shmcache.server.") in TYPES
        for settings in made[kind]:
            assert type(settings).from_json(json.loads(json.dumps(settings.to_json())) | {"of another release": 1}) == settings


def test_what_the_configuration_does_not_want_is_not_there() -> None:
    config = load({"workers": "1", "channels": "yes"}, environ={})
    plan = make_plan(config, {0}, Path("/tmp/x"), -1, 1)
    assert [kind.role for kind in KINDS if kind.settings(config, plan) and kind.begins(config)] == ["worker", "router", "hub"]
    assert RELAY.settings(config, plan), "somebody may ask for it"
    assert not needs_keeper(config)
