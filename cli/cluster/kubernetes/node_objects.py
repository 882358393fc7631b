"""The objects of the nodes: Secrets, Services, and a StatefulSet for each replica set. No I/O."""

import base64
import hashlib
import json
import math
from collections.abc import Mapping
from typing import Final

from shmcache.config import OPTIONS
from shmcache.errors import ConfigError
from shmcache.limits import CLIENT_NODES_MAX, PROGRESS_TIMEOUT_S
from shmcache.observation.demand import Demand

from ...doctor.checks import MIB
from .deployment import (
    COMMAND_RESOURCES,
    POD_NAME,
    Deployment,
    Object,
    container,
    container_ports,
    group,
    literal,
    mebibytes,
    pod_template,
    resources,
)
from .node_options import PRIVATE, STATE, NodeOptions
from .pod_commands import ACCOUNT_DIRECTORY
from .primary_label import PRIMARY, ROLE_LABEL
from .values import amount

_LEAVE_S: Final = 30
_STOP_S: Final = 110
_SLOW_COPY_BYTES_PER_S: Final = 50 * MIB
"""A stop may have to finish a full sync and write a snapshot, and a pod cannot extend its grace period."""
_OTHER_PROCESSES: Final = 12
"""Supervisor, router, relay, agent, hub, keeper, gateway and metrics, and probes and commands."""
_SPARE_BYTES: Final = 64 * MIB
"""In /dev/shm, for the small regions and the channels of local clients."""
_DATA_PORTS: Final = ("native", "redis", "redis-tls")
_CLIENT_PORTS: Final = (*_DATA_PORTS, "sentinel", "sentinel-tls")
_RBAC: Final = "rbac.authorization.k8s.io"


def node_objects(deployment: Deployment, node: NodeOptions, own: Mapping[str, bytes]) -> list[Object]:
    """`own`: the files of the key directory."""
    files = node.files | {name: own[name] for name in ("node.key", "node.pub", "client.pub", "password")}
    for_clients = {name: own[name] for name in ("node.pub", "client.key", "password")}
    secret = _secret(deployment, "node", files)
    # Pods copy the Secret when they start, so a change must replace them. The node's key salts the digest.
    digest = hashlib.sha256(json.dumps(secret["data"], sort_keys=True).encode()).hexdigest()
    found = [
        secret,
        _secret(deployment, "client", for_clients | {"url": _url(deployment, node.ports["native"])}),
        deployment.service("", deployment.labels(), _only(node.ports, _CLIENT_PORTS)),
        *(_primary_services(deployment, node.ports) if deployment.values.primary_service.enabled else ()),
    ]
    for name in deployment.sets:
        pod = _pod(deployment, name, node, sorted(files))
        spec = {
            # With Parallel, a rollout deletes a ready pod while an earlier one is not ready.
            "podManagementPolicy": "OrderedReady",
            "template": pod_template(deployment, name, deployment.values, pod, {"shmcache/secret": digest}),
            **(deployment.claims("state", deployment.storage_bytes) if deployment.storage_bytes else {}),
        }
        found += group(deployment, name, deployment.nodes, node.ports, spec)
    return found + ([_service_monitor(deployment)] if deployment.values.service_monitor.enabled else [])


def node_resources(deployment: Deployment, node: NodeOptions) -> Object:
    """Raises ConfigError. There is no CPU limit by default: a throttled primary would lose its lease."""
    demand, given = _demand(node), deployment.values.resources
    memory = mebibytes(demand.total_bytes)
    if amount(limit := given.limits.get("memory", memory)) < amount(memory):
        raise ConfigError(
            f"--values: resources: a full node needs {memory}, and the kernel would kill it at the memory "
            f"limit {limit}: raise the limit, or lower --memory"
        )
    return resources({"cpu": str(demand.workers), "memory": memory}, {"memory": memory}, given, "resources")


def _demand(node: NodeOptions) -> Demand:
    memory, workers = node.config.memory, node.config.instance.workers
    # With the reserve, because the policy can change while the pods run.
    return Demand(
        memory.memory + _SPARE_BYTES, workers * memory.log_size, workers, _OTHER_PROCESSES, uses_reserve=True
    )


def _only(ports: Mapping[str, int], names: tuple[str, ...]) -> dict[str, int]:
    return {name: ports[name] for name in names if name in ports}


def _url(deployment: Deployment, port: int) -> bytes:
    """Each set's first pod, then the second ones. Clients learn the remaining addresses."""
    rows = zip(*(deployment.hosts(name, deployment.nodes).values() for name in deployment.sets), strict=True)
    addresses = [f"{host}:{port}" for row in rows for host in row][:CLIENT_NODES_MAX]
    return f"tcp://{','.join(addresses)}".encode()


def _secret(deployment: Deployment, part: str, files: Mapping[str, bytes]) -> Object:
    data = {name: base64.b64encode(content).decode() for name, content in files.items()}
    return deployment.object("v1", "Secret", part, data=data)


def _account(deployment: Deployment) -> str | None:
    values = deployment.values
    return values.service_account_name or (deployment.cluster if values.primary_service.enabled else None)


def _primary_services(deployment: Deployment, ports: Mapping[str, int]) -> list[Object]:
    """One for each set, and the permission to move the label that they select."""
    pods = [pod for name in deployment.sets for pod in deployment.hosts(name, deployment.nodes)]
    rule = {"apiGroups": [""], "resources": ["pods"], "resourceNames": pods, "verbs": ["patch"]}
    role = deployment.object(f"{_RBAC}/v1", "Role", "primary", rules=[rule])
    binding = {
        "roleRef": {"apiGroup": _RBAC, "kind": "Role", "name": role["metadata"]["name"]},
        "subjects": [
            {"kind": "ServiceAccount", "name": _account(deployment), "namespace": deployment.namespace}
        ],
    }
    found = [] if deployment.values.service_account_name else [deployment.object("v1", "ServiceAccount", "")]
    found += [role, deployment.object(f"{_RBAC}/v1", "RoleBinding", "primary", **binding)]
    for name in deployment.sets:
        selector = deployment.labels(name) | {ROLE_LABEL: PRIMARY}
        # The label follows a failover sooner than the readiness probe.
        found.append(
            deployment.service(
                f"{name}-primary", selector, _only(ports, _DATA_PORTS), publishNotReadyAddresses=True
            )
        )
    return found


def _service_monitor(deployment: Deployment) -> Object:
    """Only the sets' headless Services have the port, so each pod is scraped once, ready or not."""
    values = deployment.values.service_monitor
    spec = {
        "selector": {"matchLabels": deployment.labels()},
        # packaging/alerts.yml expects a job name that contains shmcache.
        "jobLabel": "app.kubernetes.io/name",
        "endpoints": [{"port": "metrics", "interval": values.interval}],
    }
    monitor = deployment.object("monitoring.coreos.com/v1", "ServiceMonitor", "", spec=spec)
    monitor["metadata"]["labels"] |= values.labels
    return monitor


def _probe(period_s: int, failures: int, *words: str) -> Object:
    """Each run starts an interpreter, so the periods are long. Failovers do not depend on probes."""
    return {
        "exec": {"command": ["shmcache", "cluster", "probe", *words, "--name", "default"]},
        "periodSeconds": period_s,
        "timeoutSeconds": 10,
        "failureThreshold": failures,
    }


def _argument(name: str, value: str) -> str:
    option = next(option for option in OPTIONS if option.name == name)
    if option.kind is bool:
        return option.flag if value == "true" else f"--no-{option.flag[2:]}"
    return f"{option.flag}={value}"


def _pod(deployment: Deployment, part: str, node: NodeOptions, files: list[str]) -> Object:
    values, demand, hosts = deployment.values, _demand(node), deployment.hosts(part, deployment.nodes)
    given = {name: literal(value) for name, value in node.options.items()}
    given |= {
        "replica_set": part,
        "node_name": "$(POD_NAME)",
        "advertise": deployment.host(part, "$(POD_NAME)"),
    }
    variables = values.given("env").get("env", [])
    # Readiness is some seconds old, so a primary can be stopped while its replicas have begun a full sync.
    copy_s = math.ceil(demand.memory_bytes / _SLOW_COPY_BYTES_PER_S)
    leave = ["shmcache", "cluster", "leave", f"--wait={_LEAVE_S}", f"--sync-wait={copy_s}", "--name=default"]
    snapshot_s = copy_s if deployment.storage_bytes else 0
    # A stuck node copies nothing, so it gets no time for that.
    stuck = {"terminationGracePeriodSeconds": _LEAVE_S + _STOP_S}
    server = container(
        "shmcache",
        deployment.image,
        ["shmcache", "serve"],
        {"shm": "/dev/shm", "keys": PRIVATE, "state": STATE},
        args=[_argument(name, value) for name, value in given.items()],
        env=[
            POD_NAME,
            *(one | {"value": literal(one["value"])} if "value" in one else one for one in variables),
        ],
        **values.given("env_from"),
        ports=container_ports(node.ports),
        resources=node_resources(deployment, node),
        # `live` succeeds as soon as a long start makes progress, and fails if that ends.
        startupProbe=_probe(2, PROGRESS_TIMEOUT_S // 2, "live") | stuck,
        livenessProbe=_probe(30, 3, "live") | stuck,
        readinessProbe=_probe(10, 2, "ready", f"--pods={','.join(hosts.values())}"),
        lifecycle={"preStop": {"exec": {"command": leave}}},
    )
    # A Secret's files belong to root and are readable by the group, which `serve` refuses.
    copy = ["install", "-m", "0600", *(f"/run/secret/{name}" for name in files), PRIVATE]
    small = {"requests": {"cpu": "10m", "memory": "32Mi"}, "limits": {"memory": "32Mi"}}
    mounts = {"secret": "/run/secret", "keys": PRIVATE}
    containers = [server]
    volumes = [
        {"name": "shm", "emptyDir": {"medium": "Memory", "sizeLimit": mebibytes(demand.shm_bytes)}},
        {"name": "keys", "emptyDir": {"medium": "Memory", "sizeLimit": "4Mi"}},
        {"name": "secret", "secret": {"secretName": f"{deployment.cluster}-node", "defaultMode": 0o440}},
        *([] if deployment.storage_bytes else [{"name": "state", "emptyDir": {}}]),
    ]
    if values.primary_service.enabled:
        containers.append(_sidecar(deployment, list(hosts)))
        volumes.append(_account_volume())
    return {
        **({"serviceAccountName": account} if (account := _account(deployment)) else {}),
        "terminationGracePeriodSeconds": _LEAVE_S + copy_s + _STOP_S + snapshot_s,
        "initContainers": [container("keys", deployment.image, copy, mounts, resources=small)],
        "containers": containers,
        "volumes": volumes,
    }


def _sidecar(deployment: Deployment, pods: list[str]) -> Object:
    return container(
        "label",
        deployment.image,
        ["shmcache", "cluster", "pod", "label-primary"],
        {"shm": "/dev/shm", "account": ACCOUNT_DIRECTORY},
        args=[f"--pods={','.join(pods)}", "--name=default"],
        env=[POD_NAME],
        resources=COMMAND_RESOURCES,
    )


def _account_volume() -> Object:
    """Only the sidecar mounts it: the server runs its clients' scripts."""
    sources = [
        {"serviceAccountToken": {"path": "token"}},
        {"configMap": {"name": "kube-root-ca.crt", "items": [{"key": "ca.crt", "path": "ca.crt"}]}},
        {"downwardAPI": {"items": [{"path": "namespace", "fieldRef": {"fieldPath": "metadata.namespace"}}]}},
    ]
    return {"name": "account", "projected": {"sources": sources}}
