"""`shmcache cluster manifests`: checks the options, creates the keys once, and prints the YAML."""

import re
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from shmcache.errors import ConfigError
from shmcache.limits import (
    CLUSTER_NODES_MAX,
    CLUSTER_SETS_MAX,
    KUBERNETES_NAME_CHARS_MAX,
    REPLICAS_MAX,
)
from shmcache.option_values import parse_size

if TYPE_CHECKING:
    from .kubernetes.deployment import Deployment


def manifests(
    cluster: Annotated[str, typer.Option("--cluster", help="Name of the cluster, and of its Service.")],
    image: Annotated[str, typer.Option("--image", help="An image built from packaging/Containerfile.")],
    keys: Annotated[
        Path,
        typer.Option(
            "--keys", help="Directory of the CURVE keys and the Redis password. Created if missing."
        ),
    ],
    etcd: Annotated[str, typer.Option("--etcd", help="URLs of an etcd that exists.")] = "",
    etcd_image: Annotated[
        str, typer.Option("--etcd-image", help="Instead of --etcd: also run three members of this image.")
    ] = "",
    namespace: Annotated[str, typer.Option("--namespace", help="Namespace of the objects.")] = "default",
    sets: Annotated[
        int,
        typer.Option(
            "--sets",
            help="Replica sets that share the keys. To grow, raise it and run `cluster add-set`.",
            min=1,
            max=CLUSTER_SETS_MAX,
        ),
    ] = 1,
    replicas: Annotated[
        int, typer.Option("--replicas", help="Replicas in addition to each primary.", min=1, max=REPLICAS_MAX)
    ] = 2,
    memory: Annotated[str, typer.Option("--memory", help="Memory for data on each node.")] = "1GB",
    workers: Annotated[int, typer.Option("--workers", help="Workers, and requested CPUs.", min=1)] = 2,
    storage: Annotated[
        str, typer.Option("--storage", help="Size of a volume for each node's snapshots and AOF.")
    ] = "",
    storage_class: Annotated[str, typer.Option("--storage-class", help="StorageClass of all volumes.")] = "",
    option: Annotated[
        list[str] | None,
        typer.Option(
            "--option",
            metavar="NAME=VALUE",
            help="Another option of `serve`, such as etcd-ca=ca.pem. Files go into a Secret. Repeatable.",
        ),
    ] = None,
    values: Annotated[
        Path | None,
        typer.Option(
            "--values",
            help="YAML file with resources, tolerations, environment variables, Services and more.",
        ),
    ] = None,
) -> None:
    """Print Kubernetes manifests for a cluster. They contain its keys, so pipe them to `kubectl apply`."""
    from .kubernetes.deployment import Deployment
    from .kubernetes.etcd_objects import etcd_objects
    from .kubernetes.files import own_files
    from .kubernetes.node_objects import node_objects, node_resources
    from .kubernetes.node_options import node_options
    from .kubernetes.values import Values, read_values

    if (nodes := sets * (replicas + 1)) > CLUSTER_NODES_MAX:
        raise ConfigError(
            f"--sets and --replicas make {nodes} nodes; a cluster has at most {CLUSTER_NODES_MAX}"
        )
    if bool(etcd) == bool(etcd_image):
        raise ConfigError("give either --etcd URLS or --etcd-image IMAGE")
    deployment = Deployment(
        cluster=cluster,
        namespace=namespace,
        image=image,
        nodes=replicas + 1,
        sets=tuple(f"s{number}" for number in range(sets)),
        storage_bytes=_storage_bytes(storage) if storage else 0,
        storage_class=storage_class,
        etcd_image=etcd_image,
        values=read_values(values) if values else Values(),
    )
    _check_names(deployment)
    if etcd and "etcd" in deployment.values.model_fields_set:
        raise ConfigError(f"{values}: etcd: these values are for the pods of --etcd-image")
    flags = {"memory": memory, "workers": str(workers)} | ({"etcd": etcd} if etcd else {})
    node = node_options(deployment, flags, option or [])
    # Everything is checked before keys are created.
    node_resources(deployment, node)
    members = etcd_objects(deployment) if etcd_image else []
    for warning in node.warnings:
        print(f"shmcache: warning: {warning}", file=sys.stderr)
    print(documents([*members, *node_objects(deployment, node, own_files(keys))]), end="")


def documents(objects: list[dict[str, Any]]) -> str:
    """YAML with all strings but words in quotes: Kubernetes reads a bare `y` or `1e3` as another type."""
    import yaml

    class Dumper(yaml.SafeDumper):
        def ignore_aliases(self, data: Any) -> bool:
            return True

        def represent_text(self, text: str) -> yaml.Node:
            is_word = re.fullmatch(r"[A-Za-z][A-Za-z0-9_./-]+", text)
            return self.represent_scalar("tag:yaml.org,2002:str", text, None if is_word else '"')

    Dumper.add_representer(str, Dumper.represent_text)
    return yaml.dump_all(objects, Dumper=Dumper, sort_keys=False, width=sys.maxsize)


def _storage_bytes(text: str) -> int:
    try:
        size = parse_size(text)
    except ValueError as error:
        raise ConfigError(f"--storage: {error}, got {text!r}") from None
    if not isinstance(size, int) or size < 1 << 20:
        raise ConfigError(f"--storage: expected at least 1MB, got {text!r}")
    return size


def _check_names(deployment: "Deployment") -> None:
    from .kubernetes.values import DNS_LABEL, DNS_NAME

    letters = "lower-case letters, digits and `-`"
    rules = {
        "cluster": (
            rf"(?=[a-z].{{0,{KUBERNETES_NAME_CHARS_MAX - 1}}}$){DNS_LABEL}",
            f"up to {KUBERNETES_NAME_CHARS_MAX} {letters}, starting with a letter",
        ),
        "namespace": (rf"(?=.{{1,63}}$){DNS_LABEL}", f"up to 63 {letters}"),
        "storage_class": (rf"({DNS_NAME})?", letters),
        "image": (r"[!-~]+", "the name of an image"),
        "etcd_image": (r"[!-~]*", "the name of an image"),
    }
    for name, (pattern, expected) in rules.items():
        if not re.fullmatch(pattern, value := getattr(deployment, name)):
            raise ConfigError(f"--{name.replace('_', '-')}: expected {expected}, got {value!r}")
