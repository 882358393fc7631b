"""What Kubernetes' real controllers do with the manifests, and with the commands of the manual."""

import contextlib
import subprocess
import sys
import uuid
from pathlib import Path

import pytest
import yaml

from tests.cluster.kubernetes.control_plane import WAIT_S, Namespace, control_plane, eventually
from tests.cluster.kubernetes.output import OWN_ETCD, PAGE, parsed, template_of
from tests.support.checkout import ROOT
from tests.support.markdown import code_in, shell_lines
from tests.support.replica_set import replica_set
from tests.support.words import environment

pytestmark = [pytest.mark.release, pytest.mark.timeout(600)]

EARLIER = Path(__file__).resolve().parents[2] / "fixtures/cluster/manifests-d4b18a8b.yaml"
NEW_IMAGES = ("--image", "example.test/shmcache:2", "--etcd-image", "example.test/etcd:v3.5")


@pytest.fixture(scope="module")
def plane(tmp_path_factory):
    with control_plane(tmp_path_factory.mktemp("kubernetes")) as found:
        yield found


@pytest.fixture
def space(plane):
    return Namespace(plane, f"n{uuid.uuid4().hex[:8]}")


@pytest.fixture
def manifests(generate, space):
    def text(*words, values=None):
        done = generate(*OWN_ETCD, "--namespace", space.name, "--storage", "1GB", *words, values=values)
        assert done.returncode == 0, done
        return done.stdout

    return text


def run_documented(space, part_of_line):
    (line,) = (line for line in shell_lines(PAGE) if part_of_line in line)
    line = line.replace("kubectl ", f"kubectl -n {space.name} ").replace("/default/", f"/{space.name}/")
    return space.plane.shell(line)


def await_replacement(space, part, number, before):
    """No other pod is touched meanwhile. Returns the new uids."""
    eventually(lambda: space.uids(part).get(number) not in (None, before[number]), f"a new pod {number}")
    space.set_ready(part, number, False)
    after = space.uids(part)
    assert after == before | {number: after[number]}
    return after


def finish_rollout(space, uids, numbers=(2, 1, 0)):
    for number in numbers:
        uids = await_replacement(space, "s0", number, uids)
        assert not any(space.evict(f"shop-s0-{other}") for other in range(3) if other != number)
        space.set_ready("s0", number)


def test_a_rollout_and_a_drain_wait_for_a_pod_that_syncs(space, manifests):
    space.apply(manifests())
    for part in ("s0", "etcd"):
        space.start(part)
        space.set_ready(part, 0, False)
    space.set_ready("s0", 1, False)
    before = {part: space.uids(part) for part in ("s0", "etcd")}
    space.apply(manifests(*NEW_IMAGES))
    for part in before:
        space.settle(part)
        assert not space.evict(f"shop-{part}-2")
        assert space.uids(part) == before[part]
    space.set_ready("s0", 1)
    assert not space.evict("shop-s0-2")
    assert space.uids("s0") == before["s0"]
    space.set_ready("s0", 0)
    finish_rollout(space, before["s0"])

    assert b"disruption budget" in run_documented(space, "Eviction").stderr
    space.set_ready("etcd", 0)
    assert space.uids("etcd") == before["etcd"]
    assert run_documented(space, "Eviction").returncode == 0
    await_replacement(space, "etcd", 2, before["etcd"])
    assert space.pods("etcd")[2]["spec"]["containers"][0]["image"] == NEW_IMAGES[3]
    assert not space.evict("shop-etcd-1")


def test_a_bad_image_costs_one_pod_and_a_new_password_replaces_all(space, manifests, tmp_path):
    good = manifests()
    space.apply(good)
    space.start("s0")
    uids = space.uids("s0")
    space.apply(manifests("--image", "example.test/bad"))
    uids = await_replacement(space, "s0", 2, uids)
    space.apply(good)
    space.settle("s0")
    assert space.uids("s0") == uids
    assert run_documented(space, "delete pod shop-s0-2").returncode == 0
    uids = await_replacement(space, "s0", 2, uids)
    space.set_ready("s0", 2)
    assert space.uids("s0") == uids
    assert {pod["spec"]["containers"][0]["image"] for pod in space.pods("s0").values()} == {
        "example.test/shmcache:1"
    }

    (tmp_path / "keys/password").write_text("another")
    space.apply(manifests())
    finish_rollout(space, uids)


def test_manifests_of_the_last_release_are_upgraded_without_stopping_a_pod(space, manifests):
    earlier = EARLIER.read_bytes().replace(b"namespace: default", f"namespace: {space.name}".encode())
    space.apply(earlier)
    for part in ("s0", "etcd"):
        space.start(part)
    space.set_ready("s0", 0, False)
    # The fault of that release, which also shows that these tests can see it.
    uids = space.uids("s0")
    space.apply(earlier.replace(b"shmcache:0", b"shmcache:0.1"))
    uids = await_replacement(space, "s0", 2, uids)
    members = space.uids("etcd")

    assert b"updates to statefulset spec" in space.try_apply(manifests()).stderr
    assert run_documented(space, "--cascade=orphan").returncode == 0
    space.apply(manifests())
    space.set_ready("s0", 2)
    assert space.uids("s0") == uids
    space.set_ready("s0", 0)
    finish_rollout(space, uids)
    space.settle("etcd")
    assert space.uids("etcd") == members


def test_the_api_server_accepts_the_longest_names_and_all_values(space, manifests):
    values = code_in(PAGE, "yaml").replace("serviceMonitor:\n  enabled: true", "serviceMonitor:")
    values += "podLabels: {team: 010}\npodAnnotations: {note: no}\n"
    words = "--cluster", "s" * 47, "--sets", 2, "--replicas", 1, "--storage-class", "fast"
    space.apply(manifests(*words, values=values), is_strict=True)
    for part in ("s0", "s1", "etcd"):
        eventually(lambda part=part: space.pods(part), f"a pod of {part}")
    wrong = manifests(*words, values=values).replace(b"readinessProbe", b"readyProbe")
    assert b"unknown field" in space.try_apply(wrong, is_strict=True).stderr


def test_the_primary_service_follows_a_failover(space, generate, etcd, tmp_path):
    """Real nodes on loopback, each with its sidecar's command and the permissions of the pods' account."""
    done = generate(*OWN_ETCD, "--namespace", space.name, values="primaryService: {enabled: true}")
    space.apply(done.stdout)
    space.start("s0")
    pod = template_of(parsed(done))["spec"]
    sidecar, plane = pod["containers"][1], space.plane
    token = plane.call(
        "POST", f"{space.path}/serviceaccounts/{pod['serviceAccountName']}/token", {"spec": {}}
    )
    files = {"token": token["status"]["token"], "namespace": space.name, "ca.crt": plane.ca.read_text()}
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    # A missing pod must not hold up the label.
    space.set_ready("s0", 0, False)
    plane.call("DELETE", f"{space.path}/pods/shop-s0-2")
    assert plane.request("PATCH", f"{space.path}/pods/shop-etcd-0", {}, files["token"]).status == 403

    def selected():
        selector = plane.call("GET", f"{space.path}/services/shop-s0-primary")["spec"]["selector"]
        query = ",".join(f"{key}={value}" for key, value in selector.items())
        return [
            one["metadata"]["name"]
            for one in plane.call("GET", f"{space.path}/pods?labelSelector={query}")["items"]
        ]

    with replica_set(etcd, (1, 1), memory="64MB") as nodes, contextlib.ExitStack() as stack:
        sidecars = []
        for number, node in enumerate(nodes.settle()):
            variables = {"KUBERNETES_SERVICE_HOST": "127.0.0.1", "KUBERNETES_SERVICE_PORT": str(plane.port)}
            words = [
                *sidecar["command"][1:],
                *sidecar["args"],
                f"--name={node.name}",
                f"--account={tmp_path}",
            ]
            command = [sys.executable, "-m", "shmcache.cli", *words]
            sidecars.append(
                subprocess.Popen(command, env=environment(POD_NAME=f"shop-s0-{number}", **variables))
            )
            stack.enter_context(sidecars[-1])
            stack.callback(sidecars[-1].kill)
        eventually(lambda: selected() == ["shop-s0-0"], "the label on the primary")
        sidecars[0].kill()
        nodes.kill_host(nodes.settle()[0])
        eventually(lambda: selected() == ["shop-s0-1"], "the label on the new primary")
        sidecars[1].terminate()
        assert sidecars[1].wait(WAIT_S) == 0


def test_the_sidecar_pod_is_admitted_at_the_restricted_level(space):
    pod = yaml.safe_load((ROOT / "packaging/pod.yaml").read_text())
    pod["metadata"]["namespace"] = space.name
    space.apply(yaml.safe_dump(pod).encode(), is_strict=True)
