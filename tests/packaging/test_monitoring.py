"""The dashboard and the alerts, in a real Prometheus."""

import json
import re
import runpy
import shutil
import subprocess
import time
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import psutil
import pytest

import shmcache
from tests.metrics.test_endpoint import address
from tests.replication.pairs import pair
from tests.support.etcd import etcd_cluster
from tests.support.instance import wait_until
from tests.support.programs import program_or_skip
from tests.support.replica_set import replica_set

ROOT = Path(__file__).resolve().parents[2]
ALERTS = ROOT / "packaging/alerts.yml"
DASHBOARD = json.loads((ROOT / "packaging/grafana.json").read_text())
Query = Callable[[str], list[Any]]

# Alert, a minute in which nothing fires yet, a minute in which it fires alone; series with a value each minute.
CASES = [
    ("Down", 5, 6, {'up{job="shmcache"}': "1x4 0x5", 'up{job="other"}': "0x10"}),
    ("ProcessDown", 5, 6, {'shmcache_up{process="hub"}': "1 0 1 1 1 0x5"}),
    ("WorkerRestarts", 3, 4, {"shmcache_shard_generation": "40 1 2 3 4"}),
    ("WorkerRestarts", 1, 2, {"shmcache_shard_generation": "1 1 9"}),
    ("ShardBusy", 30, 36, {"shmcache_busy_seconds_total": "0+50x19 1000+58x20"}),
    # The first hour is fast and has far more commands: a lifetime quantile would not move.
    ("CommandsSlow", 70, 76, {
        'shmcache_command_latency_seconds_bucket{le="0.001"}': "0+100000x60 6000000+900x20",
        'shmcache_command_latency_seconds_bucket{le="0.1"}': "0+100000x60 6000000+1000x20",
        'shmcache_command_latency_seconds_bucket{le="+Inf"}': "0+100000x60 6000000+1000x20",
    }),
    ("WritesNotOnDisk", 1, 2, {'shmcache_aof_state{state="full"}': "0 0 1", 'shmcache_aof_state{state="good"}': "1 1 0"}),
    ("SnapshotOverdue", 10, 11, {"shmcache_snapshot_overdue": "0 1x15"}),
    ("ReplicaBehind", 6, 7, {"shmcache_replica_lag_seconds": "4x4 6x5"}),
    ("ReplicaBehind", 6, 7, {"shmcache_replica_age_seconds": "4x4 6x5"}),
    ("ReplicationConflict", 5, 6, {"shmcache_replication_conflicts": "0x4 1x5"}),
    ("HitRatioFell", 1465, 1485, {
        "shmcache_hits_total": "0+900x1490",
        "shmcache_misses_total": "0+100x1459 146000+900x30",
        'shmcache_hits_total{instance="idle"}': "0+9x1490",
        'shmcache_misses_total{instance="idle"}': "0+1x1459 1460+9x30",
    }),
    ("SharedMemoryFull", 14, 15, {"shmcache_shm_free_bytes": "6x9 4x9", "shmcache_shm_bytes": "100x20"}),
    # A failover first, then no primary. The other set has one all the time.
    ("NoPrimary", 5, 6, {
        'shmcache_cluster_has_lease{instance="a", replica_set="s0"}': "1 0x10",
        'shmcache_cluster_has_lease{instance="b", replica_set="s0"}': "0 0 1 1 1 0x5",
        'shmcache_cluster_has_lease{instance="c", replica_set="s1"}': "1x10",
    }),
    ("SetNotStarted", 7, 8, {"shmcache_cluster_unstarted_sets": "2 1 0 1x7"}),
    ("NoStandby", 6, 7, {"shmcache_cluster_has_standby": "0x10", "shmcache_cluster_has_lease": "1x10", "shmcache_cluster_nodes": "1x4 2x5"}),
    ("NoEtcd", 6, 7, {"shmcache_cluster_has_etcd": "1 0 0 1 1 0x5", 'shmcache_up{process="agent"}': "1x10"}),
    ("ProcessDown", 0, 9, {"shmcache_cluster_has_etcd": "0x10", 'shmcache_up{process="agent"}': "0x10"}),
    ("AofGap", 1, 2, {"shmcache_aof_gap": "0 0 1"}),
    ("ArchiveBehind", 7, 8, {"shmcache_archive_failing": "0 1 0 1x9"}),
    ("ArchiveBehind", 20, 21, {"shmcache_archive_lag_seconds": "0+60x30"}),
    ("NodeSuperseded", 1, 2, {"shmcache_cluster_superseded": "0 0 1"}),
    # The loss is there at the first scrape, and the alert ends after an hour.
    ("WritesLost", 63, 3, {"shmcache_cluster_last_loss_writes": "_x3 7x70", "shmcache_cluster_last_loss_time_seconds": "_x3 150x70"}),
    ("FrequentFailovers", 79, 80, {
        'shmcache_cluster_failovers_total{kind="unplanned"}': "5x59 6x9 7x9 8x9",
        'shmcache_cluster_failovers_total{kind="planned"}': "0+1x90",
    }),
]


@pytest.mark.slow
def test_each_alert_fires_at_its_time(tmp_path: Path):
    assert {case[0] for case in CASES} == set(re.findall(r"alert: Shmcache(\w+)", ALERTS.read_text()))
    firing = 'count by (alertname) (ALERTS{alertstate="firing"})'
    tests = [
        {
            "interval": "1m",
            "input_series": [{"series": name, "values": values} for name, values in series.items()],
            "promql_expr_test": [
                {"expr": firing, "eval_time": f"{quiet}m", "exp_samples": []},
                {"expr": firing, "eval_time": f"{fires}m", "exp_samples": [{"labels": f'{{alertname="Shmcache{alert}"}}', "value": 1}]},
            ],
        }
        for alert, quiet, fires, series in CASES
    ]
    (tmp_path / "tests.yml").write_text(json.dumps({"rule_files": [str(ALERTS)], "tests": tests}))
    subprocess.run([program_or_skip("promtool"), "check", "rules", ALERTS], check=True)
    subprocess.run([program_or_skip("promtool"), "test", "rules", tmp_path / "tests.yml"], check=True)


def test_the_dashboard_is_current():
    assert runpy.run_path(str(ROOT / "packaging/dashboard.py"))["dashboard"]() == DASHBOARD, "run packaging/dashboard.py"


@pytest.fixture(scope="module")
def query(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Query]:
    """Waits for a result from a Prometheus that is configured as docs/operations/install.md says, for a primary, its replica and two cluster nodes."""
    words = [program_or_skip("prometheus"), "--config.file=prometheus.yml", "--storage.tsdb.path=tsdb"]
    folder = tmp_path_factory.mktemp("prometheus")
    options = {"metrics": "0", "resp": "0", "workers": 2, "channels": True, "data_dir": folder / "data", "aof": "no"}
    options["archive"] = f"file://{folder}/archive"
    with (
        pair(options, {"metrics": "0"}) as instances,
        shmcache.connect(instances[0].url, timeout=60) as client,
        etcd_cluster() as etcd,
        replica_set(etcd, (1, 1), starts=False, metrics="0", failover_after="10s") as nodes,
    ):
        etcd.wait_ready()
        nodes.start()
        client.mset({f"k{n}": n for n in range(100)})
        client.save()
        targets = [urllib.parse.urlsplit(address(instance)).netloc for instance in (*instances, *nodes.running())]
        (config,) = re.findall(r"```yaml\n(.*?)```", (ROOT / "docs/operations/install.md").read_text(), re.DOTALL)
        config = re.sub(r"targets: .*", f"targets: {targets}", config).replace("15s", "1500ms")
        (folder / "prometheus.yml").write_text(config)
        shutil.copy(ALERTS, folder)

        def ask(expression: str) -> list[Any]:
            client.get("k0"), client.get("missing"), client.set("k0", 0)
            for target in targets:
                text = expression.replace("$instance", target).replace("$__rate_interval", "5m")
                try:
                    with urllib.request.urlopen(url + urllib.parse.quote(text), timeout=60) as reply:
                        found = [row for row in json.load(reply)["data"]["result"] if row["value"][1] != "NaN"]
                except urllib.error.HTTPError as error:
                    with error:
                        if error.code != 503:  # It is starting.
                            pytest.fail(f"{text}: {error.read()}")
                    break
                if found:
                    return found
            time.sleep(0.1)
            return []

        with psutil.Popen([*words, "--web.listen-address=127.0.0.1:0"], cwd=folder) as server:
            try:
                (port,) = wait_until(lambda: [c.laddr.port for c in server.net_connections() if c.status == "LISTEN"], 60)
                url = f"http://127.0.0.1:{port}/api/v1/query?query="
                yield lambda expression: wait_until(lambda: ask(expression), 60, expression)
            finally:
                server.kill()


@pytest.mark.slow
def test_every_query_of_the_dashboard_has_data(query: Query):
    values = {}
    for panel in DASHBOARD["panels"]:
        for target in panel.get("targets", ()):
            legend = target["legendFormat"]
            for label in re.findall(r"{{(\w+)}}", legend):
                wait_until(lambda t=target, name=label: any(name in row["metric"] for row in query(t["expr"])), 60, legend)
            values[legend] = target["expr"]
            query(target["expr"])
    query(f"{values['keys']} == 100")
    query(f"{values['Processes down']} == 0")
    query(f"abs({values['hit ratio']} - 0.5) < 0.1")


@pytest.mark.slow
def test_every_series_of_the_alerts_exists(query: Query):
    selectors = set(re.findall(r"\b(?:shmcache_\w+|up\b)(?:{.*?})?", ALERTS.read_text()))
    assert len(selectors) > 10
    for selector in selectors:
        query(selector)
