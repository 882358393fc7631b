"""The pods' own commands and probes, as real processes on three hosts."""

import contextlib
import shutil
import subprocess
import sys
import time

import pytest

from tests.cluster.kubernetes.output import OWN_ETCD, certificate_options, files_of, options, parsed
from tests.cluster.pods import Pod, pod_from
from tests.support import netns, object_store
from tests.support.firewall import dropping
from tests.support.hosts import hosts
from tests.support.instance import wait_until
from tests.support.signals import suspend

pytestmark = [pytest.mark.release, pytest.mark.timeout(900)]

START_S = 180
SMALL = ("--memory", "64MB", "--workers", 1, "--namespace", "web", "--option", "failover-after=3s")
CLIENT = """
import sys, shmcache
url, action = sys.argv[1:]
keys = {f"key:{number}": b"value" for number in range(20_000)}
secure = {"server_key": "/run/client/node.pub", "client_key": "/run/client/client.key"}
options = {"ack": "standby", "ack_timeout": 30, **secure} if url.startswith("tcp:") else {}
with shmcache.connect(url, timeout=60, **options) as client:
    if action == "write":
        client.mset(keys)
    assert client.mget(list(keys)) == list(keys.values())
"""


class Kubelets:
    """Pod N of each StatefulSet runs on host N, and has a DNS name while it exists."""

    def __init__(self, machines, directory, stack):
        self.machines, self._directory, self._stack = machines, directory, stack
        self.objects, self.pods, self._names = {}, {}, {"localhost": "127.0.0.1"}

    def _publish(self):
        """In place, because the pods have mounted the file."""
        with open(self._directory / "hosts", "r+" if self.pods else "w") as file:
            lines = (f"{address} {name} {name}.\n" for name, address in self._names.items())
            file.write("".join(lines).ljust(1000))

    def create(self, part, number):
        self._names[f"shop-{part}-{number}.shop-{part}.web.svc"] = self.machines[number].address
        self._publish()
        secrets = {name: one for (kind, name), one in self.objects.items() if kind == "Secret"}
        manifest = pod_from(self.objects["StatefulSet", f"shop-{part}"], number)
        pod = self._stack.enter_context(Pod(manifest, secrets, self.machines[number], self._directory))
        self.pods[part, number] = pod
        return pod

    def delete(self, part, number, *, loses_volume=False):
        """Without a chance to stop gracefully."""
        self.pods[part, number].__exit__(None)
        del self._names[f"shop-{part}-{number}.shop-{part}.web.svc"]
        self._publish()
        if loses_volume:
            shutil.rmtree(self._directory / f"data-shop-{part}-{number}")

    def start(self, part):
        """As the StatefulSet controller does."""
        spec, pods = self.objects["StatefulSet", f"shop-{part}"]["spec"], []
        for number in range(spec["replicas"]):
            if spec["podManagementPolicy"] == "OrderedReady":
                await_ready(*pods[-1:])
            pods.append(self.create(part, number))
        await_ready(*pods)
        return pods

    def use(self, pod, action, url=""):
        files = files_of(self.objects["Secret", "shop-client"])
        pod.add_files("/run/client", files, 0o600, is_own=True)
        done = pod.execute("python", "-c", CLIENT, url or files["url"].decode(), action)
        assert done.returncode == 0, done


@pytest.fixture
def cluster(tmp_path):
    with hosts(3) as machines, contextlib.ExitStack() as stack:
        yield Kubelets(machines, tmp_path, stack)


def await_ready(*pods):
    for pod in pods:
        wait_until(lambda pod=pod: pod.probe("readinessProbe"), START_S, f"{pod.name} is ready")


def await_reason(pod, text):
    def has_it():
        done = pod.execute(*pod.container["readinessProbe"]["exec"]["command"])
        return text in done.stdout + done.stderr or time.sleep(1)

    wait_until(has_it, START_S, f"{pod.name}: {text}")


def redis_cli(pod, password, *words):
    return pod.execute("redis-cli", "-a", password, *words).stdout


def test_a_rollout_with_a_new_password_keeps_the_data(cluster, generate, tmp_path):
    cluster.objects = parsed(generate(*OWN_ETCD, *SMALL))
    members, pods = cluster.start("etcd"), cluster.start("s0")
    wait_until(lambda: pods[0].execute("shmcache", "cluster", "status").returncode == 0, START_S)
    cluster.use(pods[0], "write")

    # A pod that cannot finish its sync is not ready, not even while a later pod is missing.
    cluster.delete("s0", 2)
    cluster.delete("s0", 1)
    (tmp_path / "keys/password").write_text("another")
    cluster.objects = parsed(generate(*OWN_ETCD, *SMALL))
    with dropping(cluster.machines[0].namespace, "tcp dport { 7401, 7402 }"):
        pods[1] = cluster.create("s0", 1)
        await_reason(pods[1], "in a full sync")
        assert not pods[1].probe("readinessProbe")
    await_ready(pods[1])
    cluster.use(pods[1], "read", "shm://default")
    pods[2] = cluster.create("s0", 2)
    await_ready(pods[2])

    assert pods[0].probe("livenessProbe")
    hook = pods[0].execute(*pods[0].container["lifecycle"]["preStop"]["exec"]["command"])
    assert hook.returncode == 0, hook
    assert not pods[0].probe("readinessProbe")
    assert pods[0].terminate() == 0
    pods[0] = cluster.create("s0", 0)
    await_ready(pods[0])
    assert [redis_cli(pod, "another", "DBSIZE") for pod in pods] == ["20000\n"] * 3
    cluster.use(pods[0], "read")

    # From a host that is no node, with the client's key.
    elsewhere = ["--cluster=shop", "--etcd=http://shop-etcd-0.shop-etcd.web.svc:2379", "--etcd-plaintext"]
    status = ["shmcache", "cluster", "status", *elsewhere, "--timeout=20"]
    members[0].add_files(
        "/run/client", files_of(cluster.objects["Secret", "shop-client"]), 0o600, is_own=True
    )
    assert "give --client-key" in members[0].execute(*status).stdout
    status.append("--client-key=/run/client/client.key")
    wait_until(lambda: members[0].execute(*status).returncode == 0, START_S)

    for member in members:
        member.process.kill()
    assert all(pod.probe("livenessProbe") for pod in pods)
    await_ready(*pods)
    suspend(pods[0].process.pid)
    assert not pods[0].probe("livenessProbe")


def only_ipv6(machines):
    for host in machines:
        lines = [f"address del {host.address}/24 dev eth0"]
        host.address = f"fd77::{host.number + 1}"
        netns.ip(namespace=host.namespace, lines=[*lines, f"address add {host.address}/64 dev eth0 nodad"])


def test_an_ipv6_cluster_with_tls_and_an_archive_starts_again_after_all_pods_stopped(
    cluster, generate, tmp_path
):
    only_ipv6(cluster.machines)
    store = cluster.machines[2]
    quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
    store.run(sys.executable, "-m", "moto.server", "-H", store.address, "-p", "9000", **quiet)
    endpoint = f"http://[{store.address}]:9000"
    variables = object_store.environment(9000) | {"AWS_ENDPOINT_URL": endpoint}
    values = f"ipFamilies: [IPv6]\nenv: {[{'name': name, 'value': text} for name, text in variables.items()]}"
    words = (
        *certificate_options(tmp_path),
        *options("resp-tls=6380", "archive=s3://bucket/shop", "aof=always"),
    )
    words += "--replicas", 1, "--storage", "1GB", *options("archive-every=1s", "ack=1")
    (tmp_path / "sentinel").write_text("watch\r\n", encoding="utf-8-sig")
    words += (*options("resp-sentinel-tls=26380", f"resp-sentinel-password-file={tmp_path / 'sentinel'}"),)
    cluster.objects = parsed(generate(*OWN_ETCD, *SMALL, *words, values=values))

    def bucket(method):
        with store.inside(), contextlib.suppress(OSError):
            return object_store.S3(9000, f"[{store.address}]").call(method, object_store.BUCKET)

    cluster.start("etcd")
    wait_until(lambda: bucket("PUT") is not None, START_S, "a bucket")
    pods = [cluster.create("s0", 0)]
    # With ack=1, this primary takes no writes before the second pod exists.
    await_reason(pods[0], "ack 1 needs a standby")
    assert pods[0].probe("readinessProbe")
    await_ready(cluster.create("s0", 1), pods[0])
    cluster.use(pods[0], "write")
    wait_until(lambda: b"shop/shop-s0-0/log/" in bucket("GET"), START_S, "an archived segment")

    for number in range(2):
        cluster.delete("s0", number)
    # Alone it gets no primary: the other may still run, or have newer data.
    first = cluster.create("s0", 0)
    await_reason(first, "hears no primary")
    assert first.probe("readinessProbe")
    with dropping(cluster.machines[1].namespace, "tcp sport 2379"):
        second = cluster.create("s0", 1)
        assert not first.probe("readinessProbe")
    await_ready(first, second)
    cluster.use(first, "read")
    first.add_files("/run/client", {"ca.pem": (tmp_path / "ca.pem").read_bytes()}, 0o644)
    tls = "--tls", "--cacert", "/run/client/ca.pem"
    sentinel = "-h", "shop-s0-1.shop-s0.web.svc", "-p", "26380", "SENTINEL", "GET-MASTER-ADDR-BY-NAME", "s0"
    host, port = redis_cli(first, "watch", *tls, *sentinel).split()
    password = (tmp_path / "keys/password").read_text()
    assert (port, redis_cli(first, password, *tls, "-h", host, "-p", port, "DBSIZE")) == ("6380", "20000\n")


def test_etcd_pods_that_lose_their_volumes_return(cluster, generate):
    cluster.objects = parsed(generate(*OWN_ETCD, *SMALL))

    def etcdctl(number, *words):
        done = cluster.pods["etcd", number].execute("etcdctl", "--command-timeout=60s", *words)
        assert done.returncode == 0, done
        return done.stdout

    def await_log(pod, text):
        wait_until(lambda: text in pod.log(), START_S, text)

    def ids():
        return {line.partition(",")[0] for line in etcdctl(0, "member", "list").splitlines()}

    cluster.start("etcd")
    etcdctl(0, "put", "role", "primary")
    before = ids()

    # The others are down at first, so it cannot know whether a cluster exists.
    for number in range(3):
        cluster.delete("etcd", number, loses_volume=number == 0)
    empty = cluster.create("etcd", 0)
    await_log(empty, "no answer from shop-etcd-1, shop-etcd-2")
    await_ready(cluster.create("etcd", 1), cluster.create("etcd", 2), empty)
    assert etcdctl(0, "get", "role", "--consistency=s") == "role\nprimary\n"
    assert (len(ids()), len(ids() & before)) == (3, 2)

    # Two empty members must not outvote the one with the data. The manual's repair ends the wait.
    for number in (1, 2):
        cluster.delete("etcd", number, loses_volume=True)
    waiting = [cluster.create("etcd", number) for number in (1, 2)]
    await_log(waiting[0], "Both other members must run")
    cluster.delete("etcd", 0, loses_volume=True)
    await_ready(cluster.create("etcd", 0), *waiting)
    assert etcdctl(0, "get", "role") == ""
