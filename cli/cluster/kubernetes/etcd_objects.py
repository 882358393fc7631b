"""The objects of `--etcd-image`: three members without TLS, behind a NetworkPolicy. No I/O."""

from typing import Final

from ...doctor.checks import MIB
from .deployment import (
    COMMAND_RESOURCES,
    POD_NAME,
    Deployment,
    Object,
    container,
    container_ports,
    group,
    pod_template,
    resources,
)
from .etcd_member import CLIENT_PORT, CONFIG_FILE, DATA_DIRECTORY, PEER_PORT

_MEMBERS: Final = 3
_PORTS: Final = {"client": CLIENT_PORT, "peer": PEER_PORT}


def etcd_urls(deployment: Deployment) -> str:
    return ",".join(f"http://{host}:{CLIENT_PORT}" for host in deployment.hosts("etcd", _MEMBERS).values())


def etcd_objects(deployment: Deployment) -> list[Object]:
    rules = [
        {"from": [{"podSelector": {"matchLabels": deployment.labels(part)}}], "ports": [{"port": port}]}
        for part, port in (("", CLIENT_PORT), ("etcd", CLIENT_PORT), ("etcd", PEER_PORT))
    ]
    policy = {"podSelector": {"matchLabels": deployment.labels("etcd")}, "ingress": rules}
    spec = {
        # No member is ready without a second one. A parallel rolling update would ignore the quorum.
        "podManagementPolicy": "Parallel",
        "updateStrategy": {"type": "OnDelete"},
        "template": pod_template(deployment, "etcd", deployment.values.etcd, _pod(deployment), {}),
        **deployment.claims("data", 1024 * MIB),
    }
    return [
        deployment.object("networking.k8s.io/v1", "NetworkPolicy", "etcd", spec=policy),
        *group(deployment, "etcd", _MEMBERS, _PORTS, spec),
    ]


def _pod(deployment: Deployment) -> Object:
    mounts = {"data": str(DATA_DIRECTORY.parent), "config": str(CONFIG_FILE.parent)}
    prepare = container(
        "prepare",
        deployment.image,
        ["shmcache", "cluster", "pod", "prepare-etcd"],
        mounts,
        args=[
            f"--pods={','.join(deployment.hosts('etcd', _MEMBERS).values())}",
            f"--token={deployment.namespace}-{deployment.cluster}",
        ],
        env=[POD_NAME],
        resources=COMMAND_RESOURCES,
    )
    given = deployment.values.etcd.resources
    member = container(
        "etcd",
        deployment.etcd_image,
        ["etcd"],
        mounts,
        args=[f"--config-file={CONFIG_FILE}"],
        ports=container_ports(_PORTS),
        resources=resources({"cpu": "100m", "memory": "128Mi"}, {"memory": "512Mi"}, given, "etcd.resources"),
        readinessProbe={
            "httpGet": {"path": "/health", "port": CLIENT_PORT},
            "periodSeconds": 5,
            "timeoutSeconds": 5,
        },
    )
    return {
        "initContainers": [prepare],
        "containers": [member],
        "volumes": [{"name": "config", "emptyDir": {}}],
    }
