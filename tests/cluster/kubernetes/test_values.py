"""The values file of `cluster manifests`."""

import json

import pytest
import yaml

from tests.cluster.kubernetes.output import OWN_ETCD, PAGE, parsed, server_of, template_of
from tests.support.markdown import code_in
from tests.support.words import refused

EXAMPLE = code_in(PAGE, "yaml")


def test_the_example_reaches_the_objects(generate):
    given, found = yaml.safe_load(EXAMPLE), parsed(generate(*OWN_ETCD, "--sets", 2, values=EXAMPLE))
    for part, values in (("s0", given), ("s1", given), ("etcd", given["etcd"])):
        pod = template_of(found, part)["spec"]
        assert (pod["nodeSelector"], pod.get("tolerations")) == (
            values["nodeSelector"],
            values.get("tolerations"),
        )
        assert pod["imagePullSecrets"] == given["imagePullSecrets"]
    server = server_of(found)
    assert (server["env"][1:], server["envFrom"]) == (given["env"], given["envFrom"])
    assert server["resources"]["requests"]["cpu"] == "4"
    assert server["resources"]["limits"] == {"memory": server["resources"]["requests"]["memory"]}
    monitor = found["ServiceMonitor", "shop"]
    assert monitor["metadata"]["labels"].items() >= given["serviceMonitor"]["labels"].items()
    scraped = [
        name
        for (kind, name), one in found.items()
        if kind == "Service"
        and one["metadata"]["labels"].items() >= monitor["spec"]["selector"]["matchLabels"].items()
        and monitor["spec"]["endpoints"][0]["port"] in [port["name"] for port in one["spec"]["ports"]]
    ]
    assert scraped == ["shop-s0", "shop-s1"]


def test_a_file_means_the_same_however_it_was_saved(generate):
    text = f"# Größe\n{EXAMPLE}"
    expected = parsed(generate(*OWN_ETCD, values=text))
    for saved in (
        text.replace("\n", "\r\n").encode("utf-8-sig"),
        text.replace("\n", " \r").encode(),
        f"---\n{text.rstrip()}",
        json.dumps(yaml.safe_load(text)),
    ):
        assert parsed(generate(*OWN_ETCD, values=saved)) == expected
    for empty in ("", "# nothing\n", "tolerations:\nresources: {}\nserviceMonitor:\n  enabled: false\n"):
        assert generate(*OWN_ETCD, values=empty).stdout == generate(*OWN_ETCD).stdout


def test_text_stays_text(generate):
    words = ["no", "010", "1.10", "1e3", "2026-01-01", "12:30"]
    hostile = 'é "$(POD_NAME)" $$\n---\nkind: Job'
    variables = [f"- {{name: V{number}, value: {word}}}" for number, word in enumerate(words)]
    text = "\n".join(["env:", *variables, f"- {{name: W, value: {json.dumps(hostile)}}}"])
    text += f"\nnodeSelector: {{on: true}}\npodAnnotations: {{note: {json.dumps(hostile)}}}"
    found = parsed(generate(*OWN_ETCD, values=text))
    assert [one["value"] for one in server_of(found)["env"][1:]] == [*words, hostile.replace("$", "$$")]
    assert template_of(found)["spec"]["nodeSelector"] == {"on": "true"}
    assert template_of(found)["metadata"]["annotations"]["note"] == hostile


def test_a_default_amount_gives_way_to_the_users(generate):
    found = parsed(generate(*OWN_ETCD, values="resources: {requests: {memory: 9Gi}, limits: {cpu: 1500m}}"))
    amounts = {"cpu": "1500m", "memory": "9Gi"}
    assert server_of(found)["resources"] == {"requests": amounts, "limits": amounts}


@pytest.mark.parametrize("families", [["IPv4"], ["IPv6"], ["IPv4", "IPv6"]], ids="+".join)
def test_services_and_ports_have_the_same_families(generate, families):
    found = parsed(generate(*OWN_ETCD, values=f"ipFamilies: {families}"))
    assert all(one["spec"]["ipFamilies"] == families for (kind, _), one in found.items() if kind == "Service")
    assert ("0.0.0.0" in " ".join(server_of(found)["args"])) == (families == ["IPv4"])


@pytest.mark.slow_after_first
@pytest.mark.parametrize(
    ("values", "cause"),
    [
        ("nodeselector: {}", "unknown key 'nodeselector'; is nodeSelector meant?"),
        ("tolerations:\n- efect: NoSchedule", "tolerations[0]: unknown key 'efect'"),
        ("etcd: {env: []}", "etcd: unknown key 'env'"),
        ("storageClass: fast", "the option --storage-class"),
        ("env: []\nenv: []", "line 2: 'env' is set twice"),
        ("env: {A: b}", "env: expected a list"),
        ("env: [{name: SHMCACHE_MEMORY, value: 9GB}]", "with --option"),
        ("env: [{name: POD_NAME}]", "POD_NAME is already set"),
        ('env: [{name: A, value: "\\ud800"}]', "not a character"),
        ("env: [{name: A, value: a, valueFrom: {fieldRef: {fieldPath: b}}}]", "either value or valueFrom"),
        ("podLabels: {app.kubernetes.io/name: x}", "that the manifests do not set"),
        ("nodeSelector: {pool: a b}", "nodeSelector.pool: expected up to 63"),
        ("resources: {limits: {memory: 8GB}}", "such as 2, 500m or 8Gi"),
        ("resources: {limits: {memory: 1Gi}}", "the kernel would kill it"),
        ("etcd: {resources: {requests: {cpu: 2}, limits: {cpu: 1}}}", "above its limit"),
        ("ipFamilies: [ipv6]", "'IPv4' or 'IPv6'"),
        ("serviceMonitor: true", "serviceMonitor: expected lines"),
        ("- a", "expected lines"),
        ("etcd:\n\tresources: {}", "line 2: indent with spaces"),
        ("env:\n- name:\xa0A", "line 2: replace the non-breaking space"),
        ("env: []\n---\nenv: []", "line 2: expected a single document"),
        ("a: \x01", "control characters"),
        ("# Größe".encode("cp1252"), "save the file as UTF-8"),
        ("a: &a [*a]", "levels"),
        pytest.param("[" * 600, "levels", id="deep"),
        pytest.param("#" * 100_000, "more than", id="large"),
    ],
)
def test_a_wrong_file_is_refused_with_the_cause(generate, tmp_path, values, cause):
    refused(generate(*OWN_ETCD, values=values), cause)
    assert not (tmp_path / "keys").exists()
