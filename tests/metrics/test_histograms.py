"""The latency histogram of a scrape."""

import urllib.request

from prometheus_client.openmetrics.parser import text_string_to_metric_families

import shmcache
from tests.metrics.test_endpoint import address
from tests.support.instance import running_instance, wait_until


def histograms(instance):
    """Family -> `le`, `_sum` or `_count` -> value. The OpenMetrics parser rejects a malformed histogram."""
    request = urllib.request.Request(
        address(instance), headers={"Accept": "application/openmetrics-text; version=1.0.0"}
    )
    with urllib.request.urlopen(request, timeout=60) as reply:
        metrics = {metric.name: metric for metric in text_string_to_metric_families(reply.read().decode())}
    found = {}
    if metric := metrics.get("shmcache_command_latency_seconds"):
        assert metric.type == "histogram"
        assert metrics["shmcache_command_duration_seconds"].type == "summary"
        for sample in metric.samples:
            key = (
                float(sample.labels["le"]) if "le" in sample.labels else sample.name.removeprefix(metric.name)
            )
            found.setdefault(sample.labels["family"], {})[key] = sample.value
    return found


def test_each_command_is_in_the_bucket_of_its_time():
    with running_instance(metrics="0", script_time=60_000) as instance:
        with shmcache.connect(instance.url, timeout=60) as client:
            for number in range(50):
                client.set("k", number)
            client.hset("h", "field", 1)
            client.eval("for _ = 1, 3e6 do end", 0)
        found = wait_until(lambda: histograms(instance), 30)
    assert {family: rows["_count"] for family, rows in found.items()} == {"write": 50, "hash": 1, "script": 1}
    seconds = found["script"].pop("_sum")
    assert seconds > 0.001
    del found["script"]["_count"]
    assert found["script"] == {bound: seconds <= bound for bound in found["script"]}
