"""A real API server and controller manager on loopback. No kubelet runs: tests set the states of pods."""

import contextlib
import json
import os
import shutil
import subprocess
import time
from pathlib import Path

import urllib3
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from tests.support.etcd import etcd_cluster
from tests.support.instance import wait_until
from tests.support.ports import free_port
from tests.support.programs import skip_for_lack

WAIT_S = 120
_INSTALLED = Path(__file__).resolve().parents[3] / "target/kubernetes/bin"
_CONTROLLERS = "statefulset,disruption,garbagecollector,serviceaccount"
_TOKEN = "test-token"


def eventually(condition, what):
    """Pauses between the attempts, each of which costs the API server a request."""
    return wait_until(lambda: condition() or time.sleep(0.05), WAIT_S, what)


def _program(name):
    path = shutil.which(name, path=_INSTALLED)
    return path or skip_for_lack(f"{name}: install micromamba, and run `scripts/test --release`")


class ControlPlane:
    def __init__(self, directory):
        self.port, self.ca, self.config = free_port(), directory / "apiserver.crt", directory / "kubeconfig"
        self._pool = urllib3.HTTPSConnectionPool("127.0.0.1", self.port, ca_certs=str(self.ca), retries=False)
        self._variables = {"PATH": f"{_INSTALLED}:{os.environ['PATH']}", "KUBECONFIG": str(self.config)}
        self._variables["HOME"] = str(directory)
        cluster = {"server": f"https://127.0.0.1:{self.port}", "certificate-authority": str(self.ca)}
        config = {
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": _TOKEN}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        self.config.write_text(json.dumps({"apiVersion": "v1", "kind": "Config", **config}))

    def request(self, method, path, body=None, token=_TOKEN):
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {token}", "Content-Type": kind}
        return self._pool.request(method, path, json=body, headers=headers, timeout=WAIT_S)

    def call(self, method, path, body=None):
        answer = self.request(method, path, body)
        assert answer.status < 300, answer.data
        return answer.json()

    def shell(self, line, text=b""):
        """Its `kubectl` knows only this API server."""
        command = ["sh", "-c", line]
        return subprocess.run(command, input=text, env=self._variables, capture_output=True, timeout=WAIT_S)

    def is_up(self):
        with contextlib.suppress(urllib3.exceptions.HTTPError):
            return self.ca.exists() and self.request("GET", "/readyz").status == 200
        return False

    def close(self):
        self._pool.close()


@contextlib.contextmanager
def _running(name, options, directory):
    words = [_program(name), *(f"--{option}={value}" for option, value in options.items())]
    with open(directory / f"{name}.log", "wb") as log:
        with subprocess.Popen(words, env={"GOGC": "400"}, stdout=log, stderr=log) as process:
            try:
                yield
            finally:
                process.kill()


@contextlib.contextmanager
def control_plane(directory):
    _program("kubectl")
    key, pem = ec.generate_private_key(ec.SECP256R1()), serialization.Encoding.PEM
    private = key.private_bytes(
        pem, serialization.PrivateFormat.TraditionalOpenSSL, serialization.NoEncryption()
    )
    (directory / "accounts.key").write_bytes(private)
    (directory / "tokens").write_text(f"{_TOKEN},admin,1,system:masters\n")
    with etcd_cluster() as etcd, contextlib.closing(ControlPlane(directory)) as plane:
        server = {
            "etcd-servers": etcd.option,
            "cert-dir": directory,
            "bind-address": "127.0.0.1",
            "secure-port": plane.port,
            "advertise-address": "127.0.0.1",
            "endpoint-reconciler-type": "none",
            "enable-priority-and-fairness": "false",
            "authorization-mode": "RBAC",
            "token-auth-file": directory / "tokens",
            "service-account-key-file": directory / "accounts.key",
            "service-account-signing-key-file": directory / "accounts.key",
            "service-account-issuer": "https://127.0.0.1",
            "service-cluster-ip-range": "10.96.0.0/24,fd00:96::/112",
        }
        manager = {
            "kubeconfig": plane.config,
            "controllers": _CONTROLLERS,
            "leader-elect": "false",
            "secure-port": 0,
            "kube-api-qps": 500,
            "kube-api-burst": 500,
        }
        with _running("kube-apiserver", server, directory):
            eventually(plane.is_up, "an API server")
            with _running("kube-controller-manager", manager, directory):
                yield plane


class Namespace:
    """A new one, which admits only pods of the `restricted` level."""

    def __init__(self, plane, name):
        self.plane, self.name, self.path = plane, name, f"/api/v1/namespaces/{name}"
        labels = {f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ("enforce", "warn")}
        plane.call("POST", "/api/v1/namespaces", {"metadata": {"name": name, "labels": labels}})
        eventually(
            lambda: plane.request("GET", f"{self.path}/serviceaccounts/default").status == 200, "an account"
        )

    def try_apply(self, manifests, *, is_strict=False):
        """The schemas take most of kubectl's time, so only a strict call reads them."""
        checks = "--validate=strict" if is_strict else "--validate=false --openapi-patch=false"
        return self.plane.shell(f"kubectl apply {checks} --warnings-as-errors -f -", manifests)

    def apply(self, manifests, *, is_strict=False):
        done = self.try_apply(manifests, is_strict=is_strict)
        assert (done.returncode, done.stderr) == (0, b""), done.stderr.decode()

    def pods(self, part):
        """By ordinal."""
        found = self.plane.call("GET", f"{self.path}/pods?labelSelector=app.kubernetes.io/component={part}")
        return {int(pod["metadata"]["name"].rpartition("-")[2]): pod for pod in found["items"]}

    def uids(self, part):
        return {number: pod["metadata"]["uid"] for number, pod in self.pods(part).items()}

    def set_ready(self, part, number, is_ready=True):
        """Waits for the pod. It has been in that state for longer than `minReadySeconds`."""
        name = eventually(lambda: self.pods(part).get(number), f"pod {number}")["metadata"]["name"]
        ready = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": "2020-01-01T00:00:00Z"}
        status = {"phase": "Running", "conditions": [ready]}
        self.plane.call("PATCH", f"{self.path}/pods/{name}/status", {"status": status})
        self.settle(part)

    def start(self, part):
        for number in range(3):
            self.set_ready(part, number)

    def settle(self, part):
        """Waits until both controllers have acted on the present state: they write their status last."""

        def has_settled():
            pods = list(self.pods(part).values())
            ready = sum(
                one["status"] == "True" for pod in pods for one in pod["status"].get("conditions", ())
            )
            if not pods:
                return False
            where, name = f"namespaces/{self.name}", pods[0]["spec"]["subdomain"]
            stateful = self.plane.call("GET", f"/apis/apps/v1/{where}/statefulsets/{name}")
            budget = self.plane.call("GET", f"/apis/policy/v1/{where}/poddisruptionbudgets/{name}")["status"]
            status = stateful["status"]
            return (
                status.get("observedGeneration") == stateful["metadata"]["generation"]
                and status["replicas"] == len(pods)
                and status.get("readyReplicas", 0) == budget["currentHealthy"] == ready
                and budget["expectedPods"] == stateful["spec"]["replicas"]
            )

        eventually(has_settled, f"the controllers of {part}")

    def evict(self, pod):
        """As `kubectl drain` does. False if the budget forbids it."""
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
        status = self.plane.request("POST", f"{self.path}/pods/{pod}/eviction", eviction).status
        assert status in (201, 429)
        return status == 201
