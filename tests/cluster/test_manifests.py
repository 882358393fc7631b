"""`shmcache cluster manifests`: its output, a real API server's verdict, and the pods' own commands."""

import base64
import contextlib
import json
import signal
import subprocess

import pytest
import yaml
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from shmcache.cli.cluster.yaml_text import documents
from shmcache.limits import CLIENT_NODES_MAX
from tests.cluster.pods import Pod, pod_from
from tests.support import netns
from tests.support.etcd import etcd_cluster
from tests.support.hosts import hosts
from tests.support.instance import wait_until
from tests.support.programs import find_program
from tests.support.words import in_process, refused

OWN_ETCD = ("--etcd-image", "example.test/etcd:v3.4")
START_S = 180


@pytest.fixture
def generate(capsys, tmp_path):
    common = "--cluster", "shop", "--image", "example.test/shmcache:1", "--keys", tmp_path / "keys"
    return lambda *words: in_process(capsys, "cluster", "manifests", *common, *words)


def parsed(done):
    assert done.returncode == 0, done
    return {(one["kind"], one["metadata"]["name"]): one for one in yaml.safe_load_all(done.stdout)}


def files_of(secret):
    return {name: base64.b64decode(content) for name, content in secret["data"].items()}


def test_yaml_keeps_every_value_and_its_type():
    texts = ["", "word", "No", "null", "0600", "1e3", "a: b", "a #b", "---", "~", "a\n", '"\\', "\x1b\x85é😀"]
    value = {text: [text, {text: [[text], {}, []]}, -1, True] for text in texts}
    assert json.dumps(list(yaml.safe_load_all(documents([value, value])))) == json.dumps([value, value])


def test_a_second_run_keeps_the_keys_and_files_go_into_the_secret(generate, tmp_path):
    (tmp_path / "ca.pem").write_bytes(b"certificate")
    words = ["--etcd", "https://etcd:2379", "--option", f"etcd-ca={tmp_path / 'ca.pem'}", "--memory", "8GB"]
    words += ["--option", "compress=yes", "--option", "channels=0", "--option", "archive=s3://b/$(HOME)"]
    first = generate(*words)
    assert generate(*words).stdout == first.stdout
    found = parsed(first)
    node, client = (files_of(found["Secret", f"shop-{part}"]) for part in ("node", "client"))
    assert (node["etcd_ca"], node["password"]) == (b"certificate", client["password"])
    assert ("client.key" in node, "node.key" in client) == (False, False)
    pod = found["StatefulSet", "shop-s0"]["spec"]["template"]["spec"]
    (container,) = pod["containers"]
    expected = {"--etcd-ca=/run/keys/etcd_ca", "--compress", "--no-channels", "--archive=s3://b/$$(HOME)"}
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
    ],
)
def test_wrong_options_are_named_before_keys_are_made(generate, tmp_path, words, cause):
    refused(generate(*words), cause)
    assert not (tmp_path / "keys").exists()


@contextlib.contextmanager
def api_server(directory):
    """In a network namespace. Yields a function that runs kubectl."""
    if not (find_program("kube-apiserver") and find_program("kubectl")):
        pytest.skip("needs kube-apiserver and kubectl (conda-forge: kubernetes-server, kubernetes-client)")
    key, pem = ec.generate_private_key(ec.SECP256R1()), serialization.Encoding.PEM
    private = key.private_bytes(
        pem, serialization.PrivateFormat.TraditionalOpenSSL, serialization.NoEncryption()
    )
    (directory / "accounts.key").write_bytes(private)
    (directory / "tokens").write_text("test-token,admin,1,system:masters\n")
    with hosts(2) as (host, _), open(directory / "apiserver.log", "wb") as log:
        inside = netns.command_prefix(host.namespace)
        with etcd_cluster(hosts=[("127.0.0.1", inside)]) as etcd:
            options = {
                "etcd-servers": etcd.option,
                "cert-dir": directory,
                "bind-address": "127.0.0.1",
                "advertise-address": "127.0.0.1",
                "endpoint-reconciler-type": "none",
                "token-auth-file": directory / "tokens",
                "service-account-key-file": directory / "accounts.key",
                "service-account-signing-key-file": directory / "accounts.key",
                "service-account-issuer": "https://127.0.0.1",
                "service-cluster-ip-range": "10.96.0.0/24",
            }
            words = [f"--{name}={value}" for name, value in options.items()]
            host.run("kube-apiserver", *words, stdout=log, stderr=log)
            login = ["--server=https://127.0.0.1:6443", "--token=test-token", "--kubeconfig=/dev/null"]
            login += [f"--certificate-authority={directory}/apiserver.crt", f"--cache-dir={directory}/cache"]

            def kubectl(*words, text=b""):
                command = [*inside, "kubectl", *login, "--warnings-as-errors", *words]
                return subprocess.run(command, input=text, capture_output=True, timeout=START_S, check=False)

            wait_until(
                lambda: kubectl("get", "namespace", "default").returncode == 0, START_S, "an API server"
            )
            yield kubectl


@pytest.mark.long("it needs Kubernetes' API server, which Debian does not package")
@pytest.mark.timeout(600)
def test_an_api_server_accepts_the_objects_and_their_pods(generate, tmp_path):
    with api_server(tmp_path) as kubectl:
        levels = [f"pod-security.kubernetes.io/{mode}=restricted" for mode in ("enforce", "warn")]
        assert kubectl("label", "namespace", "default", *levels).returncode == 0
        assert kubectl("create", "serviceaccount", "default").returncode == 0

        def apply(text):
            return kubectl("apply", "--dry-run=server", "--validate=strict", "-f", "-", text=text)

        for words in (
            [*OWN_ETCD, "--storage", "10GB", "--storage-class", "fast", "--cluster", "s" * 47],
            ["--etcd", "https://etcd:2379", "--replicas", "1", "--sets", "3"],
        ):
            done = generate(*words)
            found = parsed(done)
            pods = [pod_from(one, 0) for (kind, _), one in found.items() if kind == "StatefulSet"]
            verdict = apply(f"{done.stdout.decode()}---\n{documents(pods)}\n".encode())
            assert (verdict.returncode, verdict.stderr) == (0, b"")
            assert verdict.stdout.count(b"created (server dry run)") == len(found) + len(pods)
        assert b"unknown field" in apply(done.stdout.replace(b"readinessProbe", b"readyProbe")).stderr


CLIENT = """
import sys, shmcache
url, action = sys.argv[1:]
keys = {f"key:{number}": b"value" for number in range(20_000)}
options = {"server_key": "/run/client/node.pub", "client_key": "/run/client/client.key"}
with shmcache.connect(url, timeout=60, ack="standby", ack_timeout=30, **options) as client:
    if action == "write":
        client.mset(keys)
    assert client.mget(list(keys)) == list(keys.values())
"""


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_the_commands_of_the_pods_survive_a_rolling_update(generate, tmp_path):
    words = "--memory", "64MB", "--workers", 1, "--namespace", "web", "--option", "failover-after=3s"
    found = parsed(generate(*OWN_ETCD, *words))
    secrets = {name: files_of(one) for (kind, name), one in found.items() if kind == "Secret"}
    with hosts(3) as machines, contextlib.ExitStack() as stack:
        names = (
            f"{host.address} shop-{part}-{host.number}.shop-{part}.web.svc\n"
            for host in machines
            for part in ("s0", "etcd")
        )
        (tmp_path / "hosts").write_text("127.0.0.1 localhost\n" + "".join(names))

        def start(part, number):
            manifest = pod_from(found["StatefulSet", f"shop-{part}"], number)
            return stack.enter_context(Pod(manifest, secrets, machines[number], tmp_path))

        def await_ready(*pods):
            for pod in pods:
                wait_until(lambda pod=pod: pod.probe("readinessProbe"), START_S, f"{pod.name} is ready")

        def use(pod, action):
            pod.add_files("/run/client", secrets["shop-client"], 0o600, is_own=True)
            done = pod.execute("python", "-c", CLIENT, secrets["shop-client"]["url"].decode(), action)
            assert done.returncode == 0, done

        members = [start("etcd", number) for number in range(3)]
        await_ready(*members)
        pods = [start("s0", number) for number in range(3)]
        await_ready(*pods)
        wait_until(lambda: pods[0].execute("shmcache", "cluster", "status").returncode == 0, START_S)
        use(pods[0], "write")
        for number in (2, 1, 0):
            assert pods[number].probe("livenessProbe")
            hook = pods[number].execute(*pods[number].container["lifecycle"]["preStop"]["exec"]["command"])
            assert hook.returncode == 0, hook
            assert not pods[number].probe("readinessProbe")
            assert pods[number].terminate() == 0
            pods[number] = start("s0", number)
            await_ready(pods[number])
        use(pods[0], "read")

        # From a host that is no node, with the client's key.
        elsewhere = ["--cluster=shop", "--etcd=http://shop-etcd-0.shop-etcd.web.svc:2379", "--etcd-plaintext"]
        status = ["shmcache", "cluster", "status", *elsewhere, "--timeout=20"]
        members[0].add_files("/run/client", secrets["shop-client"], 0o600, is_own=True)
        assert "give --client-key" in members[0].execute(*status).stdout
        status.append("--client-key=/run/client/client.key")
        wait_until(lambda: members[0].execute(*status).returncode == 0, START_S)

        for member in members:
            member.process.kill()
        assert all(pod.probe("livenessProbe") for pod in pods)
        await_ready(*pods)
        pods[0].process.send_signal(signal.SIGSTOP)
        assert not pods[0].probe("livenessProbe")


def test_only_a_healthy_node_with_a_volume_gets_time_for_a_snapshot(generate):
    def grace_periods(*words):
        found = parsed(generate(*OWN_ETCD, "--memory", "256GB", *words))
        pod = found["StatefulSet", "shop-s0"]["spec"]["template"]["spec"]
        probes = (pod["containers"][0][name] for name in ("startupProbe", "livenessProbe"))
        return [one["terminationGracePeriodSeconds"] for one in (pod, *probes)]

    assert grace_periods() == [140, 140, 140]
    of_pod, *of_probes = grace_periods("--storage", "1024GB")
    assert of_pod > 256 * 1024 / 50 and of_probes == [140, 140]
