"""The Kubernetes objects of a cluster (docs/operations/cluster.md). No I/O."""

import base64
import math
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from shmcache.config import OPTIONS
from shmcache.limits import CLIENT_NODES_MAX, PROGRESS_TIMEOUT_S

from ..doctor.checks import MIB
from ..doctor.instance_checks import Demand

Object = dict[str, Any]

PRIVATE: Final = "/run/keys"
"""Where a pod has its copy of the node Secret."""
PORTS: Final = {
    "native": 7400,
    "relay": 7401,
    "agent": 7403,
    "channels": 7404,
    "redis": 6379,
    "metrics": 9121,
}
"""The relay and the hub also use the port after theirs."""
_ETCD_PORTS: Final = {"client": 2379, "peer": 2380}
_ETCD_MEMBERS: Final = 3
_USER: Final = 10001
_STATE: Final = "/var/lib/shmcache"
_LEAVE_S: Final = 30
_STOP_S: Final = 110
_SLOW_DISK_BYTES_PER_S: Final = 50 * MIB
"""A stop may have to write a snapshot, and a pod cannot extend its grace period."""
_OTHER_PROCESSES: Final = 12
"""Supervisor, router, relay, agent, hub, keeper, gateway and metrics, and probes and commands."""
_SPARE_BYTES: Final = 64 * MIB
"""In /dev/shm, for the small regions and the channels of local clients."""
_CONTAINER_SECURITY: Final = {
    "allowPrivilegeEscalation": False,
    "readOnlyRootFilesystem": True,
    "capabilities": {"drop": ["ALL"]},
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Deployment:
    cluster: str
    namespace: str
    image: str
    nodes: int
    """Of each set."""
    sets: tuple[str, ...] = ("s0",)
    storage_bytes: int = 0
    """0: no volume claims."""
    storage_class: str = ""
    etcd_image: str = ""
    """Empty: the cluster uses an etcd that exists."""

    def host(self, part: str, pod: str) -> str:
        """The DNS name of a pod of the StatefulSet `part`."""
        return f"{pod}.{self.cluster}-{part}.{self.namespace}.svc"

    def hosts(self, part: str, count: int) -> dict[str, str]:
        pods = (f"{self.cluster}-{part}-{number}" for number in range(count))
        return {pod: self.host(part, pod) for pod in pods}

    def labels(self, part: str = "") -> dict[str, str]:
        """Without a part, those of the nodes of all sets."""
        name = "shmcache-etcd" if part == "etcd" else "shmcache"
        labels = {"app.kubernetes.io/name": name, "app.kubernetes.io/instance": self.cluster}
        return labels | ({"app.kubernetes.io/component": part} if part else {})

    def object(self, version: str, kind: str, part: str, **fields: Any) -> Object:
        name = f"{self.cluster}-{part}" if part else self.cluster
        metadata = {"name": name, "namespace": self.namespace, "labels": self.labels(part)}
        return {"apiVersion": version, "kind": kind, "metadata": metadata, **fields}


def fixed_options(deployment: Deployment) -> dict[str, str]:
    """The first set's options of `serve` that the objects depend on, without those that name the pod."""
    options = {
        "name": "default",
        "cluster": deployment.cluster,
        "replica_set": deployment.sets[0],
        "listen": f"tcp://0.0.0.0:{PORTS['native']}",
        **{f"{name}_listen": f"tcp://0.0.0.0:{PORTS[name]}" for name in ("relay", "agent", "channels")},
        "resp": f"0.0.0.0:{PORTS['redis']}",
        "resp_password_file": f"{PRIVATE}/password",
        "metrics": f"0.0.0.0:{PORTS['metrics']}",
        "server_key": f"{PRIVATE}/node.key",
        "peer_keys": f"{PRIVATE}/node.pub",
        "authorized": PRIVATE,
    }
    if len(deployment.sets) > 1:
        options |= {"initial_sets": ",".join(deployment.sets), "resp_cluster": "true"}
    if deployment.storage_bytes:
        options["data_dir"] = f"{_STATE}/data"
    if deployment.etcd_image:
        hosts = deployment.hosts("etcd", _ETCD_MEMBERS).values()
        options["etcd"] = ",".join(f"http://{host}:{_ETCD_PORTS['client']}" for host in hosts)
        options["etcd_plaintext"] = "true"
    return options


def demand_of(memory_bytes: int, log_bytes: int, workers: int) -> Demand:
    # With the reserve, because the policy can change while the pods run.
    return Demand(
        memory_bytes + _SPARE_BYTES, workers * log_bytes, workers, _OTHER_PROCESSES, uses_reserve=True
    )


def objects(
    deployment: Deployment,
    options: Mapping[str, str],
    demand: Demand,
    node_files: Mapping[str, bytes],
    client_files: Mapping[str, bytes],
) -> list[Object]:
    """`options`: those of `serve`. The files are the contents of the two Secrets."""
    # Each set's first pod, then the second ones. Clients learn the remaining addresses.
    rows = zip(*(deployment.hosts(name, deployment.nodes).values() for name in deployment.sets), strict=True)
    addresses = [f"{host}:{PORTS['native']}" for row in rows for host in row][:CLIENT_NODES_MAX]
    url = f"tcp://{','.join(addresses)}".encode()
    seed = {"selector": deployment.labels(), "ports": _service_ports(PORTS, "native", "redis")}
    claim = _claim(deployment, "state", deployment.storage_bytes) if deployment.storage_bytes else None
    found = [
        *(_etcd(deployment) if deployment.etcd_image else ()),
        _secret(deployment, "node", node_files),
        _secret(deployment, "client", {**client_files, "url": url}),
        deployment.object("v1", "Service", "", spec=seed),
    ]
    for name in deployment.sets:
        pod = _node_pod(deployment, {**options, "replica_set": name}, demand, sorted(node_files))
        found += _group(deployment, name, deployment.nodes, _service_ports(PORTS, *PORTS), pod, claim)
    return found


def _mebibytes(size_bytes: int) -> str:
    return f"{math.ceil(size_bytes / MIB)}Mi"


def _service_ports(ports: Mapping[str, int], *names: str) -> list[Object]:
    return [{"name": name, "port": ports[name]} for name in names]


def _secret(deployment: Deployment, part: str, files: Mapping[str, bytes]) -> Object:
    data = {name: base64.b64encode(content).decode() for name, content in files.items()}
    return deployment.object("v1", "Secret", part, data=data)


def _claim(deployment: Deployment, name: str, size_bytes: int) -> Object:
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": _mebibytes(size_bytes)}}}
    chosen = {"storageClassName": deployment.storage_class} if deployment.storage_class else {}
    return {"metadata": {"name": name}, "spec": spec | chosen}


def _group(
    deployment: Deployment, part: str, count: int, ports: list[Object], pod: Object, claim: Object | None
) -> list[Object]:
    """A StatefulSet on separate hosts, with its DNS names and its disruption budget."""
    labels = deployment.labels(part)
    selector = {"matchLabels": labels}
    by_host = {"labelSelector": selector, "topologyKey": "kubernetes.io/hostname"}
    by_zone = {"labelSelector": selector, "topologyKey": "topology.kubernetes.io/zone"}
    apart = {
        "requiredDuringSchedulingIgnoredDuringExecution": [by_host],
        "preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 100, "podAffinityTerm": by_zone}],
    }
    common = {
        "automountServiceAccountToken": False,
        # A Service named shmcache or etcd would otherwise set variables that these programs read.
        "enableServiceLinks": False,
        "securityContext": {
            "runAsNonRoot": True,
            "runAsUser": _USER,
            "runAsGroup": _USER,
            "fsGroup": _USER,
            "fsGroupChangePolicy": "OnRootMismatch",
            "seccompProfile": {"type": "RuntimeDefault"},
        },
        "affinity": {"podAntiAffinity": apart},
    }
    stateful = {
        "serviceName": f"{deployment.cluster}-{part}",
        "replicas": count,
        # A pod is not ready before it has found the others.
        "podManagementPolicy": "Parallel",
        "minReadySeconds": 5,
        "selector": selector,
        "template": {"metadata": {"labels": labels}, "spec": common | pod},
        **({"volumeClaimTemplates": [claim]} if claim else {}),
    }
    names = {"clusterIP": "None", "publishNotReadyAddresses": True, "selector": labels, "ports": ports}
    budget = {"maxUnavailable": 1, "selector": selector}
    return [
        deployment.object("v1", "Service", part, spec=names),
        deployment.object("policy/v1", "PodDisruptionBudget", part, spec=budget),
        deployment.object("apps/v1", "StatefulSet", part, spec=stateful),
    ]


def _container(name: str, image: str, command: list[str], mounts: Mapping[str, str], **fields: Any) -> Object:
    return {
        "name": name,
        "image": image,
        "command": command,
        **fields,
        "securityContext": _CONTAINER_SECURITY,
        "volumeMounts": [{"name": volume, "mountPath": path} for volume, path in mounts.items()],
    }


def _pod_name() -> Object:
    return {"name": "POD_NAME", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}


def _probe(kind: str, period_s: int, failures: int) -> Object:
    """Each run starts an interpreter, so the periods are long. Failovers do not depend on probes."""
    command = ["shmcache", "cluster", "probe", kind, "--name", "default"]
    return {
        "exec": {"command": command},
        "periodSeconds": period_s,
        "timeoutSeconds": 10,
        "failureThreshold": failures,
    }


def _node_pod(deployment: Deployment, options: Mapping[str, str], demand: Demand, files: list[str]) -> Object:
    # Kubernetes expands $(NAME) in arguments, and turns $$ into $.
    given = {name: value.replace("$", "$$") for name, value in options.items()}
    given |= {"node_name": "$(POD_NAME)", "advertise": deployment.host(options["replica_set"], "$(POD_NAME)")}
    memory = _mebibytes(demand.total_bytes)
    leave = ["shmcache", "cluster", "leave", "--wait", str(_LEAVE_S), "--name", "default"]
    snapshot_s = math.ceil(demand.memory_bytes / _SLOW_DISK_BYTES_PER_S) if deployment.storage_bytes else 0
    # A stuck node writes no snapshot, so it gets no time for one.
    stuck = {"terminationGracePeriodSeconds": _LEAVE_S + _STOP_S}
    node = _container(
        "shmcache",
        deployment.image,
        ["shmcache", "serve"],
        {"shm": "/dev/shm", "keys": PRIVATE, "state": _STATE},
        args=[_argument(name, value) for name, value in given.items()],
        env=[_pod_name()],
        ports=[{"name": name, "containerPort": port} for name, port in PORTS.items()],
        # No CPU limit: a throttled primary would lose its lease.
        resources={"requests": {"cpu": demand.workers, "memory": memory}, "limits": {"memory": memory}},
        # `live` succeeds as soon as a long start makes progress, and fails if that ends.
        startupProbe=_probe("live", 2, PROGRESS_TIMEOUT_S // 2) | stuck,
        livenessProbe=_probe("live", 30, 3) | stuck,
        readinessProbe=_probe("ready", 10, 2),
        lifecycle={"preStop": {"exec": {"command": leave}}},
    )
    # A Secret's files belong to root and are readable by the group, which `serve` refuses.
    copy = ["install", "-m", "0600", *(f"/run/secret/{name}" for name in files), PRIVATE]
    small = {"requests": {"cpu": "10m", "memory": "32Mi"}, "limits": {"memory": "32Mi"}}
    mounts = {"secret": "/run/secret", "keys": PRIVATE}
    return {
        "terminationGracePeriodSeconds": _LEAVE_S + _STOP_S + snapshot_s,
        "initContainers": [_container("keys", deployment.image, copy, mounts, resources=small)],
        "containers": [node],
        "volumes": [
            {"name": "shm", "emptyDir": {"medium": "Memory", "sizeLimit": _mebibytes(demand.shm_bytes)}},
            {"name": "keys", "emptyDir": {"medium": "Memory", "sizeLimit": "4Mi"}},
            {"name": "secret", "secret": {"secretName": f"{deployment.cluster}-node", "defaultMode": 0o440}},
            *([] if deployment.storage_bytes else [{"name": "state", "emptyDir": {}}]),
        ],
    }


def _argument(name: str, value: str) -> str:
    option = next(option for option in OPTIONS if option.name == name)
    if option.kind is bool:
        return option.flag if value == "true" else f"--no-{option.flag[2:]}"
    return f"{option.flag}={value}"


def _etcd(deployment: Deployment) -> list[Object]:
    """Three members without TLS. A NetworkPolicy admits only this cluster's pods."""
    own, (client, peer) = deployment.host("etcd", "$(POD_NAME)"), _ETCD_PORTS.values()
    members = deployment.hosts("etcd", _ETCD_MEMBERS)
    options = {
        "name": "$(POD_NAME)",
        "data-dir": "/var/lib/etcd/data",
        "listen-client-urls": f"http://0.0.0.0:{client}",
        "advertise-client-urls": f"http://{own}:{client}",
        "listen-peer-urls": f"http://0.0.0.0:{peer}",
        "initial-advertise-peer-urls": f"http://{own}:{peer}",
        "initial-cluster": ",".join(f"{pod}=http://{host}:{peer}" for pod, host in members.items()),
        "initial-cluster-token": f"{deployment.namespace}-{deployment.cluster}",
        "auto-compaction-retention": "1h",
    }
    member = _container(
        "etcd",
        deployment.etcd_image,
        ["etcd"],
        {"data": "/var/lib/etcd"},
        args=[f"--{name}={value}" for name, value in options.items()],
        env=[_pod_name()],
        ports=[{"name": name, "containerPort": port} for name, port in _ETCD_PORTS.items()],
        resources={"requests": {"cpu": "100m", "memory": "128Mi"}, "limits": {"memory": "512Mi"}},
        readinessProbe={
            "httpGet": {"path": "/health", "port": client},
            "periodSeconds": 5,
            "timeoutSeconds": 5,
        },
    )
    rules = [
        {"from": [{"podSelector": {"matchLabels": deployment.labels(part)}}], "ports": [{"port": port}]}
        for part, port in (("", client), ("etcd", client), ("etcd", peer))
    ]
    policy = {"podSelector": {"matchLabels": deployment.labels("etcd")}, "ingress": rules}
    ports, claim = _service_ports(_ETCD_PORTS, *_ETCD_PORTS), _claim(deployment, "data", 1024 * MIB)
    return [
        deployment.object("networking.k8s.io/v1", "NetworkPolicy", "etcd", spec=policy),
        *_group(deployment, "etcd", _ETCD_MEMBERS, ports, {"containers": [member]}, claim),
    ]
