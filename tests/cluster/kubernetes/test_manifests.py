"""`shmcache cluster manifests`: its output, and what becomes of each option of `serve`."""

import json
import re

import pytest
import yaml

from shmcache.cli.cluster.kubernetes.node_options import FILE_READERS, PORT_NAMES
from shmcache.cli.cluster.manifests import documents
from shmcache.config import OPTIONS
from shmcache.limits import CLIENT_NODES_MAX
from shmcache.protocol.connections import curve
from tests.cluster.kubernetes.output import (
    OWN_ETCD,
    certificate_options,
    files_of,
    options,
    parsed,
    ports_of,
    server_of,
    template_of,
)
from tests.support.words import refused

STORAGE = ("--storage", "1GB")


def test_yaml_keeps_every_value_and_its_type():
    texts = ["", "word", "No", "null", "0600", "1e3", "a: b", "a #b", "---", "~", "a\n", '"\\', "\x1b\x85é😀"]
    value = {text: [text, {text: [[text], {}, []]}, -1, True] for text in texts}
    assert json.dumps(list(yaml.safe_load_all(documents([value, value])))) == json.dumps([value, value])
    # PyYAML alone would leave these bare, and refer to the second list by an alias.
    bare = ["y", "N", "1e3", "0o17"]
    assert documents([{"one": bare, "two": bare}]).count('- "y"\n- "N"\n- "1e3"\n- "0o17"\n') == 2


def test_a_second_run_keeps_the_keys_and_files_go_into_the_secret(generate, tmp_path):
    (tmp_path / "ca.pem").write_bytes(b"certificate")
    words = ["--etcd", "https://etcd:2379", "--option", f"etcd-ca={tmp_path / 'ca.pem'}", "--memory", "8GB"]
    words += ["--option", "compress=yes", "--option", "channels=0", "--option", "lost-writes-folder=$(HOME)"]
    first = generate(*words)
    second = generate(*words)
    assert (second.stdout, second.stderr) == (first.stdout, b"")
    assert b"created new keys" in first.stderr
    found = parsed(first)
    node, client = (files_of(found["Secret", f"shop-{part}"]) for part in ("node", "client"))
    assert (node["etcd_ca"], node["password"]) == (b"certificate", client["password"])
    assert ("client.key" in node, "node.key" in client) == (False, False)
    pod = found["StatefulSet", "shop-s0"]["spec"]["template"]["spec"]
    (container,) = pod["containers"]
    expected = {"--etcd-ca=/run/keys/etcd_ca", "--compress", "--no-channels", "--lost-writes-folder=$$(HOME)"}
    assert expected <= set(container["args"])
    shm, limit = pod["volumes"][0]["emptyDir"]["sizeLimit"], container["resources"]["limits"]["memory"]
    assert 9 * 1024 < int(shm.removesuffix("Mi")) < int(limit.removesuffix("Mi")) < 10 * 1024


def test_each_set_has_its_own_pods_and_the_same_list_of_sets(generate):
    names = [f"s{number}" for number in range(11)]
    found = parsed(generate(*OWN_ETCD, "--sets", len(names)))
    for name in names:
        spec = found["StatefulSet", f"shop-{name}"]["spec"]
        assert spec["selector"] == found["PodDisruptionBudget", f"shop-{name}"]["spec"]["selector"]
        assert spec["selector"]["matchLabels"]["app.kubernetes.io/component"] == name
        assert set(spec["template"]["spec"]["containers"][0]["args"]) >= {
            f"--replica-set={name}",
            f"--initial-sets={','.join(names)}",
            f"--advertise=$(POD_NAME).shop-{name}.default.svc",
            "--resp-cluster",
        }
    hosts = files_of(found["Secret", "shop-client"])["url"].decode().split(",")
    assert len(hosts) == CLIENT_NODES_MAX
    assert {host.split(".")[1] for host in hosts} == {f"shop-{name}" for name in names}


@pytest.mark.slow_after_first
@pytest.mark.parametrize(
    ("words", "cause"),
    [
        ([], "either --etcd URLS or --etcd-image"),
        (["--etcd", "http://etcd:2379"], "not encrypted"),
        ([*OWN_ETCD, "--sets", "43"], "129 nodes"),
        ([*OWN_ETCD, "--option", "initial-sets=s0,s1"], "set this option themselves"),
        ([*OWN_ETCD, "--cluster", "Shop_1"], "--cluster: expected up to 47"),
        ([*OWN_ETCD, "--cluster", "s" * 48], "--cluster: expected up to 47"),
        ([*OWN_ETCD, "--image", "a\nkind: Job"], "--image: expected"),
        ([*OWN_ETCD, "--memory", "much"], "memory: expected a size"),
        ([*OWN_ETCD, "--storage", "10"], "at least 1MB"),
        ([*OWN_ETCD, "--option", "listen=tcp://0.0.0.0:1"], "set this option themselves"),
        ([*OWN_ETCD, "--option", "colour=red"], "no such option"),
        ([*OWN_ETCD, "--option", "aof=always"], "needs --storage"),
        ([*OWN_ETCD, "--option", "idle-timeout=5s"], "cannot be combined"),
        ([*OWN_ETCD, *options("archive=s3://b/p")], "archive: it needs --storage"),
        ([*OWN_ETCD, *options("snapshot-every=5m")], "snapshot-every: it needs --storage"),
        ([*OWN_ETCD, *STORAGE, *options("archive=s3://b/p")], "no credentials for s3://b/p"),
        ([*OWN_ETCD, *STORAGE, *options("restore=gs://b/p")], "no credentials for gs://b/p"),
        ([*OWN_ETCD, *options("resp-tls=6380")], "needs --option resp-tls-cert"),
        ([*OWN_ETCD, *options("resp-tls=10.0.0.1:6380")], "give only a port"),
        ([*OWN_ETCD, *options("resp-tls=6379")], "the pod's redis port"),
        ([*OWN_ETCD, *options("page=7402")], "the pod's relay port"),
        ([*OWN_ETCD, *options("resp-password=secret")], "edit the file `password`"),
        ([*OWN_ETCD, *options("resp-sentinel=26379", "resp-sentinel-password=a")], "would be visible"),
        ([*OWN_ETCD, *options("resp-sentinel=26379"), "--sets", "2"], "use no Sentinel"),
        ([*OWN_ETCD, *options("read-replica=yes")], "none could be the primary"),
        ([*OWN_ETCD, *STORAGE, *options("data-key-file=/dev/null")], "/dev/null must contain"),
        ([*OWN_ETCD, *options("resp-acl-file=/no/users.acl")], "/no/users.acl"),
    ],
)
def test_wrong_options_are_named_before_keys_are_made(generate, tmp_path, words, cause):
    refused(generate(*words), cause)
    assert not (tmp_path / "keys").exists()


@pytest.mark.parametrize(
    ("words", "warning"),
    [
        (["--etcd", "https://etcd:2379", *options("read-replica=yes")], ""),
        ([*OWN_ETCD, *options("group=shmcache")], ""),
        ([*OWN_ETCD, *options("group=web")], "the image must have this group"),
        ([*OWN_ETCD, *STORAGE, *options("archive=file:///backup")], "add one for /backup"),
        ([*OWN_ETCD, *options("lost-writes-folder=../lost")], "add one for ../lost"),
        ([*OWN_ETCD, *options("data-dir=/data")], "add one for /data"),
        ([*OWN_ETCD, *options("page=80")], "listen below 1024"),
        ([*OWN_ETCD, *options("etcd-password-file=/dev/null", "etcd-user=a")], "has no users"),
    ],
)
def test_options_that_can_work_are_accepted_as_in_earlier_releases(generate, words, warning):
    done = generate(*words)
    assert f"--{words[-1].removesuffix('=yes')}" in server_of(parsed(done))["args"]
    assert warning.encode() in done.stderr and (b"warning" in done.stderr) == bool(warning)


def test_a_port_keeps_the_address_that_it_had_in_earlier_releases(generate, tmp_path):
    words = *OWN_ETCD, *certificate_options(tmp_path)
    for address, port in {"[::]:6380": 6380, "0.0.0.0:443": 443, "127.0.0.1:6380": 0, "0.0.0.0:0": 0}.items():
        done = generate(*words, *options(f"resp-tls={address}"))
        found = parsed(done)
        assert f"--resp-tls={address}" in server_of(found)["args"]
        assert ports_of(found, "shop").get("redis-tls") == (port or None)
        assert (b"warning" in done.stderr) == (port != 6380)


def test_only_a_healthy_node_gets_time_for_a_full_sync_and_a_snapshot(generate):
    def grace_periods(*words):
        found = parsed(generate(*OWN_ETCD, "--memory", "256GB", *words))
        pod = found["StatefulSet", "shop-s0"]["spec"]["template"]["spec"]
        probes = (pod["containers"][0][name] for name in ("startupProbe", "livenessProbe"))
        return [one["terminationGracePeriodSeconds"] for one in (pod, *probes)]

    for copies, words in ((1, ()), (2, ("--storage", "1024GB"))):
        of_pod, *of_probes = grace_periods(*words)
        assert (int(of_pod / (256 * 1024 / 50)), of_probes) == (copies, [140, 140])


def test_each_option_with_a_file_a_port_or_a_password_is_known(generate):
    """A new option of such a kind fails here until the manifests provide for it, or refuse it."""
    words = (
        r"PEM|mode 0600|[Ff]ile with|ACL file|[Kk]ey directory|[Pp]ublic keys|HOST:PORT|over TLS|^Password"
    )
    for option in OPTIONS:
        if re.search(words, option.doc) and option.name not in (*FILE_READERS, *PORT_NAMES):
            refused(generate(*OWN_ETCD, *options(f"{option.name}=tcp://10.0.0.1:1")))


def test_tls_and_sentinel_ports_are_in_the_pod_and_the_services(generate, tmp_path):
    words = *OWN_ETCD, *certificate_options(tmp_path), *options("resp-tls=6380")
    found = parsed(generate(*words, values="primaryService: {enabled: true}"))
    assert "--resp-tls=0.0.0.0:6380" in server_of(found)["args"]
    assert {"name": "redis-tls", "containerPort": 6380} in server_of(found)["ports"]
    for service in ("shop", "shop-s0", "shop-s0-primary"):
        assert ports_of(found, service).items() >= {"redis": 6379, "redis-tls": 6380}.items()
    sentinels = parsed(generate(*words, *options("resp-sentinel=26379", "resp-sentinel-tls=26380")))
    assert ports_of(sentinels, "shop").items() >= {"sentinel": 26379, "sentinel-tls": 26380}.items()
    assert parsed(generate(*words, "--sets", 2))
    only_tls = parsed(generate(*words, *options("resp="), "--sets", 2))
    assert ports_of(only_tls, "shop") == {"native": 7400, "redis-tls": 6380}
    wrong_key = options(f"resp-tls-key={tmp_path / 'ca.pem'}")
    refused(generate(*words, *wrong_key), f"{tmp_path / 'server.pem'} with {tmp_path / 'ca.pem'}")


@pytest.mark.parametrize(
    "values",
    [
        "envFrom: [{secretRef: {name: s3}}]",
        "serviceAccountName: backups",
        "env: [{name: AWS_ACCESS_KEY_ID, value: id},"
        " {name: AWS_SECRET_ACCESS_KEY, valueFrom: {secretKeyRef: {name: s3, key: key}}}]",
    ],
)
def test_an_archive_gets_its_credentials_from_the_values(generate, values):
    found = parsed(generate(*OWN_ETCD, *STORAGE, *options("archive=s3://b/p"), values=values))
    assert "--archive=s3://b/p" in server_of(found)["args"]


def test_operator_keys_are_listed_and_authorized(generate, tmp_path):
    _, public = curve.generate(tmp_path / "operators", "admin")
    found = parsed(generate(*OWN_ETCD, *options(f"operator-keys={public.parent}")))
    assert "--operator-keys=/run/keys/operator_keys" in server_of(found)["args"]
    for name, content in files_of(found["Secret", "shop-node"]).items():
        (tmp_path / name).write_bytes(content)
    assert list(curve.load_allowed(tmp_path / "operator_keys")) == [curve.public_key(public)]
    assert curve.public_key(public) in curve.load_allowed(tmp_path)


@pytest.mark.parametrize(
    ("rules", "cause"), [("app on +nothing", "users.acl"), ("default on nopass", "no password")]
)
def test_users_that_serve_would_refuse_are_refused(generate, tmp_path, rules, cause):
    (tmp_path / "users.acl").write_text(f"user {rules}\n")
    refused(generate(*OWN_ETCD, *options(f"resp-acl-file={tmp_path / 'users.acl'}")), cause)


@pytest.mark.parametrize(("user", "has_password"), [("app", True), ("default", False)])
def test_an_acl_file_with_the_default_user_replaces_the_password(generate, tmp_path, user, has_password):
    (tmp_path / "users.acl").write_text(f"user {user} on >own\n")
    found = parsed(generate(*OWN_ETCD, *options(f"resp-acl-file={tmp_path / 'users.acl'}")))
    assert ("--resp-password-file" in json.dumps(template_of(found))) == has_password


def test_each_change_of_the_secret_replaces_the_nodes_but_not_etcd(generate, tmp_path):
    words = *OWN_ETCD, *options(f"resp-acl-file={tmp_path / 'users.acl'}")
    templates = []
    for name, text in (("users.acl", "user a on\n"), ("users.acl", "user b on\n"), ("keys/password", "new")):
        (tmp_path / name).write_text(text)
        found = parsed(generate(*words))
        templates.append((json.dumps(template_of(found)), json.dumps(template_of(found, "etcd"))))
    assert [len(set(each)) for each in zip(*templates, strict=True)] == [3, 1]


def test_the_password_is_the_same_however_its_file_was_saved(generate, tmp_path):
    generate(*OWN_ETCD)
    for encoding in ("utf-8", "utf-8-sig"):
        (tmp_path / "keys/password").write_bytes("pässword\r\n".encode(encoding))
        assert (
            files_of(parsed(generate(*OWN_ETCD))["Secret", "shop-client"])["password"] == "pässword".encode()
        )
    (tmp_path / "keys/password").write_text("old\nnew\n")
    refused(generate(*OWN_ETCD), "must hold one line")
