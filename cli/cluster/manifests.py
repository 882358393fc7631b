"""`shmcache cluster manifests`: checks the options, creates the keys once, and prints the YAML."""

import os
import re
import secrets
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

from shmcache.errors import ConfigError
from shmcache.limits import (
    CLUSTER_NODES_MAX,
    CLUSTER_SETS_MAX,
    KUBERNETES_FILE_BYTES_MAX,
    KUBERNETES_NAME_CHARS_MAX,
    REPLICAS_MAX,
)
from shmcache.option_values import parse_size

if TYPE_CHECKING:
    from shmcache.config import Config

    from .kubernetes import Deployment

_FILE_OPTIONS: Final = (
    *("etcd_ca", "etcd_cert", "etcd_key", "etcd_password_file"),
    *("resp_tls_cert", "resp_tls_key", "resp_tls_ca", "resp_acl_file", "data_key_file"),
)
"""Options of `serve` that name a file. The node Secret gets a copy of it."""
_RESERVED: Final = (
    "node_name",
    "advertise",
    "memory",
    "workers",
    "resp_password",
    "runtime_dir",
    "initial_sets",
)
_LABEL: Final = r"[a-z0-9]([a-z0-9-]*[a-z0-9])?"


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
) -> None:
    """Print Kubernetes manifests for a cluster. They contain its keys, so pipe them to `kubectl apply`."""
    from . import kubernetes, yaml_text

    if (nodes := sets * (replicas + 1)) > CLUSTER_NODES_MAX:
        raise ConfigError(
            f"--sets and --replicas make {nodes} nodes; a cluster has at most {CLUSTER_NODES_MAX}"
        )
    if bool(etcd) == bool(etcd_image):
        raise ConfigError("give either --etcd URLS or --etcd-image IMAGE")
    deployment = kubernetes.Deployment(
        cluster=cluster,
        namespace=namespace,
        image=image,
        nodes=replicas + 1,
        sets=tuple(f"s{number}" for number in range(sets)),
        storage_bytes=_storage_bytes(storage) if storage else 0,
        storage_class=storage_class,
        etcd_image=etcd_image,
    )
    _check_names(deployment)
    fixed = kubernetes.fixed_options(deployment) | {"memory": memory, "workers": str(workers)}
    fixed |= {"etcd": etcd} if etcd else {}
    options = fixed | ({"aof": "everysec"} if storage else {}) | _more_options(option or [], fixed)
    config = _checked(options)
    files = {name: _read(Path(options[name])) for name in _FILE_OPTIONS if options.get(name)}
    options |= {name: f"{kubernetes.PRIVATE}/{name}" for name in files}
    own = _own_files(keys)
    node_files = files | {name: own[name] for name in ("node.key", "node.pub", "client.pub", "password")}
    client_files = {name: own[name] for name in ("node.pub", "client.key", "password")}
    demand = kubernetes.demand_of(config.memory.memory, config.memory.log_size, workers)
    print(yaml_text.documents(kubernetes.objects(deployment, options, demand, node_files, client_files)))


def _storage_bytes(text: str) -> int:
    try:
        size = parse_size(text)
    except ValueError as error:
        raise ConfigError(f"--storage: {error}, got {text!r}") from None
    if not isinstance(size, int) or size < 1 << 20:
        raise ConfigError(f"--storage: expected at least 1MB, got {text!r}")
    return size


def _check_names(deployment: "Deployment") -> None:
    letters = "lower-case letters, digits and `-`"
    rules = {
        "cluster": (
            rf"(?=[a-z].{{0,{KUBERNETES_NAME_CHARS_MAX - 1}}}$){_LABEL}",
            f"up to {KUBERNETES_NAME_CHARS_MAX} {letters}, starting with a letter",
        ),
        "namespace": (rf"(?=.{{1,63}}$){_LABEL}", f"up to 63 {letters}"),
        "storage_class": (rf"({_LABEL}(\.{_LABEL})*)?", letters),
        "image": (r"[!-~]+", "the name of an image"),
        "etcd_image": (r"[!-~]*", "the name of an image"),
    }
    for name, (pattern, expected) in rules.items():
        if not re.fullmatch(pattern, value := getattr(deployment, name)):
            raise ConfigError(f"--{name.replace('_', '-')}: expected {expected}, got {value!r}")


def _more_options(given: list[str], fixed: dict[str, str]) -> dict[str, str]:
    options = {}
    for text in given:
        flag, separator, value = text.partition("=")
        name = flag.removeprefix("--").replace("-", "_")
        if not separator or not text.isprintable():
            raise ConfigError(f"--option: expected NAME=VALUE, got {text!r}")
        if name in fixed or name in _RESERVED:
            raise ConfigError(f"--option {flag}: the manifests set this option themselves")
        options[name] = value
    return options


def _checked(options: dict[str, str]) -> "Config":
    """Raises what `serve` would in the pod. Gives each switch the value `true` or `false`."""
    from shmcache.config import OPTIONS, load
    from shmcache.server.supervisor.joining import check_options, etcd_settings

    config = load(options, environ={})
    check_options(config)
    etcd_settings(config.cluster)
    if config.persistence.aof != "off" and not config.persistence.data_dir:
        raise ConfigError("--option aof: it needs --storage")
    for option in (option for option in OPTIONS if option.kind is bool and option.name in options):
        options[option.name] = str(getattr(getattr(config, option.group), option.name)).lower()
    return config


def _read(path: Path) -> bytes:
    with open(path, "rb") as file:
        content = file.read(KUBERNETES_FILE_BYTES_MAX + 1)
    if len(content) > KUBERNETES_FILE_BYTES_MAX:
        raise ConfigError(f"{path} has more than {KUBERNETES_FILE_BYTES_MAX} bytes")
    return content


def _own_files(directory: Path) -> dict[str, bytes]:
    """Existing ones are kept: pods with new keys could not talk to the running ones."""
    from shmcache.protocol.connections import curve

    for name in ("node", "client"):
        if not (directory / f"{name}.key").exists() and not (directory / f"{name}.pub").exists():
            curve.generate(directory, name)
        if curve.load_keypair(directory / f"{name}.key").public != curve.public_key(
            directory / f"{name}.pub"
        ):
            raise ConfigError(f"{directory}: {name}.key and {name}.pub are not a pair")
    if not (directory / "password").exists():
        with open(os.open(directory / "password", os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "w") as file:
            file.write(secrets.token_hex(24))
    files = {name: _read(directory / name) for name in ("node.key", "node.pub", "client.key", "client.pub")}
    if not (password := _read(directory / "password").rstrip(b"\r\n")):
        raise ConfigError(f"{directory / 'password'} is empty")
    return files | {"password": password}
