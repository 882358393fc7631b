"""The names and labels of a cluster's objects, and the parts that nodes and etcd share. No I/O."""

import math
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from shmcache.errors import ConfigError

from ...doctor.checks import MIB
from .values import PodValues, Resources, Values, amount

Object = dict[str, Any]

_USER: Final = 10001
_CONTAINER_SECURITY: Final = {
    "allowPrivilegeEscalation": False,
    "readOnlyRootFilesystem": True,
    "capabilities": {"drop": ["ALL"]},
}
POD_NAME: Final = {"name": "POD_NAME", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}
COMMAND_RESOURCES: Final = {"requests": {"cpu": "10m", "memory": "128Mi"}, "limits": {"memory": "128Mi"}}
"""Of a container that runs a `shmcache cluster pod` command."""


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
    values: Values = field(default_factory=Values)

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

    def service(
        self, part: str, selector: Mapping[str, str], ports: Mapping[str, int], **spec: Any
    ) -> Object:
        if families := list(self.values.ip_families):
            policy = "RequireDualStack" if len(families) > 1 else "SingleStack"
            spec |= {"ipFamilyPolicy": policy, "ipFamilies": families}
        spec |= {
            "selector": selector,
            "ports": [{"name": name, "port": port} for name, port in ports.items()],
        }
        return self.object("v1", "Service", part, spec=spec)

    def claims(self, name: str, size_bytes: int) -> Object:
        spec = {
            "accessModes": ["ReadWriteOnce"],
            "resources": {"requests": {"storage": mebibytes(size_bytes)}},
        }
        chosen = {"storageClassName": self.storage_class} if self.storage_class else {}
        return {"volumeClaimTemplates": [{"metadata": {"name": name}, "spec": spec | chosen}]}


def mebibytes(size_bytes: int) -> str:
    return f"{math.ceil(size_bytes / MIB)}Mi"


def literal(text: str) -> str:
    """In arguments and variables, Kubernetes expands $(NAME) and turns $$ into $."""
    return text.replace("$", "$$")


def resources(requests: Mapping[str, str], limits: Mapping[str, str], given: Resources, key: str) -> Object:
    """The defaults give way to the user's amounts. `key`: where the values file has those."""
    asked, allowed = {**requests}, {**limits}
    for name, request in given.requests.items():
        asked[name] = request
        if name in allowed:
            allowed[name] = max(allowed[name], request, key=amount)
    for name, limit in given.limits.items():
        allowed[name] = limit
        if name in given.requests and amount(asked[name]) > amount(limit):
            raise ConfigError(f"--values: {key}: the {name} request {asked[name]} is above its limit {limit}")
        if name in asked:
            asked[name] = min(asked[name], limit, key=amount)
    return {"requests": asked, "limits": allowed}


def container(name: str, image: str, command: list[str], mounts: Mapping[str, str], **fields: Any) -> Object:
    return {
        "name": name,
        "image": image,
        "command": command,
        **fields,
        "securityContext": _CONTAINER_SECURITY,
        "volumeMounts": [{"name": volume, "mountPath": path} for volume, path in mounts.items()],
    }


def container_ports(ports: Mapping[str, int]) -> list[Object]:
    return [{"name": name, "containerPort": port} for name, port in ports.items()]


def pod_template(
    deployment: Deployment, part: str, values: PodValues, spec: Object, annotations: Mapping[str, str]
) -> Object:
    """The pods of a part run on separate hosts."""
    selector = {"matchLabels": deployment.labels(part)}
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
        **values.given("node_selector", "tolerations", "priority_class_name"),
        **deployment.values.given("image_pull_secrets"),
    }
    metadata = {
        "labels": deployment.labels(part) | values.pod_labels,
        "annotations": {**values.pod_annotations, **annotations},
    }
    return {"metadata": {name: found for name, found in metadata.items() if found}, "spec": common | spec}


def group(
    deployment: Deployment, part: str, count: int, ports: Mapping[str, int], spec: Object
) -> list[Object]:
    """A StatefulSet with its DNS names and its disruption budget."""
    labels = deployment.labels(part)
    selector = {"matchLabels": labels}
    common = {
        "serviceName": f"{deployment.cluster}-{part}",
        "replicas": count,
        "minReadySeconds": 5,
        "selector": selector,
    }
    budget = {"maxUnavailable": 1, "selector": selector}
    return [
        deployment.service(part, labels, ports, clusterIP="None", publishNotReadyAddresses=True),
        deployment.object("policy/v1", "PodDisruptionBudget", part, spec=budget),
        deployment.object("apps/v1", "StatefulSet", part, spec=common | spec),
    ]
