"""The options of `serve` in a pod. Each `--option` gets its port, file or credentials.

One that can never work is refused. One that depends on the Kubernetes cluster or on a patch gets a warning.
"""

import posixpath
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

from shmcache.config import OPTIONS, Config, load
from shmcache.errors import ConfigError
from shmcache.persistence.blocks import open_cipher
from shmcache.persistence.credentials import check_credentials
from shmcache.protocol.connections.curve import is_loopback
from shmcache.server.common.settings import TlsSettings
from shmcache.server.gateway.acl.users import DEFAULT, User
from shmcache.server.gateway.tls import make_context
from shmcache.server.supervisor.joining import check_options, etcd_settings
from shmcache.server.supervisor.plan import check_sentinel, needs_keeper

from .deployment import Deployment
from .etcd_objects import etcd_urls
from .files import read_file, read_password, read_public_keys

PRIVATE: Final = "/run/keys"
"""Where a pod has its copy of the node Secret."""
STATE: Final = "/var/lib/shmcache"
"""A pod's working directory, and its only place for data."""
PORT_NAMES: Final = {
    "listen": "native",
    "relay_listen": "relay",
    "agent_listen": "agent",
    "channels_listen": "channels",
    "resp": "redis",
    "metrics": "metrics",
    "resp_tls": "redis-tls",
    "resp_sentinel": "sentinel",
    "resp_sentinel_tls": "sentinel-tls",
}
"""Options that open a port to other pods, and its name in the pod and the Services."""
FILE_READERS: Final[Mapping[str, Callable[[Path], bytes]]] = {
    **dict.fromkeys(
        ("etcd_ca", "etcd_cert", "etcd_key", "resp_tls_cert", "resp_tls_key", "resp_tls_ca", "resp_acl_file"),
        partial(read_file, errors="replace"),
    ),
    **dict.fromkeys(("etcd_password_file", "data_key_file"), read_file),
    "resp_sentinel_password_file": read_password,
    "operator_keys": read_public_keys,
}
"""Options that name a file. The node Secret gets a copy of it."""
_OWN: Final = "the manifests set this option themselves"
_REFUSED: Final = {
    **dict.fromkeys(("node_name", "advertise", "runtime_dir", "initial_sets", "keys"), _OWN),
    "memory": f"{_OWN}: use --memory",
    "workers": f"{_OWN}: use --workers",
    **dict.fromkeys(("resp_password", "resp_password_file"), f"{_OWN}: edit the file `password` of --keys"),
    "resp_sentinel_password": "it would be visible in the pods' arguments: use resp-sentinel-password-file",
}
_FIRST_USER_PORT: Final = 1024


@dataclass(frozen=True, slots=True)
class NodeOptions:
    options: dict[str, str]
    """Of the first set, without those that name the pod. A switch is `true` or `false`."""
    config: Config
    ports: dict[str, int]
    files: dict[str, bytes]
    warnings: list[str]


def node_options(deployment: Deployment, flags: Mapping[str, str], given: Sequence[str]) -> NodeOptions:
    """`flags`: those with their own flag. `given`: the texts of `--option`. Raises ConfigError, OSError."""
    wildcard = "[::]" if "IPv6" in deployment.values.ip_families else "0.0.0.0"
    fixed = _fixed(deployment, wildcard) | dict(flags)
    added = _parsed(given, fixed)
    added |= {name: _public(name, added[name], wildcard) for name in PORT_NAMES if added.get(name)}
    options = fixed | ({"aof": "everysec"} if deployment.storage_bytes else {}) | added
    config = load(options, environ={})
    check_options(config)
    check_sentinel(config)
    etcd_settings(config.cluster)
    _check_storage(deployment, config)
    # With --etcd, the primary may run elsewhere.
    if config.cluster.read_replica and deployment.etcd_image:
        raise _refusal("read_replica", "it would apply to every pod, so none could be the primary")
    ports = _ports(options, config)
    warnings = [_about(name, text) for name, text in _doubts(deployment, options, config)]
    files = {name: read(Path(options[name])) for name, read in FILE_READERS.items() if options.get(name)}
    _check_files(options, files, config)
    if "resp_acl_file" in files and _default_user(Path(options["resp_acl_file"])):
        # A node refuses a password that the file contradicts.
        del options["resp_password_file"]
    options |= {name: f"{PRIVATE}/{name}" for name in files}
    # An operator's key must also be authorized, as each `.pub` file of that directory is.
    for number, key in enumerate(files.get("operator_keys", b"").split()):
        files[f"operator-{number}.pub"] = b'public-key = "%s"\n' % key
    for option in (option for option in OPTIONS if option.kind is bool and option.name in options):
        options[option.name] = str(getattr(getattr(config, option.group), option.name)).lower()
    return NodeOptions(options, config, ports, files, warnings)


def _fixed(deployment: Deployment, wildcard: str) -> dict[str, str]:
    """The options that the objects depend on."""
    options = {
        "name": "default",
        "cluster": deployment.cluster,
        "replica_set": deployment.sets[0],
        "listen": f"tcp://{wildcard}:7400",
        "relay_listen": f"tcp://{wildcard}:7401",
        "agent_listen": f"tcp://{wildcard}:7403",
        "channels_listen": f"tcp://{wildcard}:7404",
        "resp": f"{wildcard}:6379",
        "resp_password_file": f"{PRIVATE}/password",
        "metrics": f"{wildcard}:9121",
        "server_key": f"{PRIVATE}/node.key",
        "peer_keys": f"{PRIVATE}/node.pub",
        "authorized": PRIVATE,
    }
    if len(deployment.sets) > 1:
        options |= {"initial_sets": ",".join(deployment.sets), "resp_cluster": "true"}
    if deployment.storage_bytes:
        options["data_dir"] = f"{STATE}/data"
    if deployment.etcd_image:
        options |= {"etcd": etcd_urls(deployment), "etcd_plaintext": "true"}
    return options


def _parsed(given: Sequence[str], fixed: Mapping[str, str]) -> dict[str, str]:
    options = {}
    for text in given:
        flag, separator, value = text.partition("=")
        name = flag.removeprefix("--").replace("-", "_")
        if not separator or not text.isprintable():
            raise ConfigError(f"--option: expected NAME=VALUE, got {text!r}")
        closes_plain_port = (name, value) == ("resp", "")
        if name in _REFUSED or (name in fixed and not closes_plain_port):
            raise ConfigError(f"--option {flag}: {_REFUSED.get(name, _OWN)}")
        options[name] = value
    return options


def _about(name: str, text: str) -> str:
    return f"--option {name.replace('_', '-')}: {text}"


def _refusal(name: str, reason: str) -> ConfigError:
    return ConfigError(_about(name, reason))


def _public(name: str, address: str, wildcard: str) -> str:
    """For `serve`, a bare port is one of 127.0.0.1, which no Service reaches."""
    host, _, port = address.removeprefix("tcp://").rpartition(":")
    is_everywhere = host in ("", "*", "0.0.0.0")
    if not (is_everywhere or host == "[::]" or is_loopback(f"tcp://{host}:0")) or not port.isdecimal():
        raise _refusal(name, f"each pod has its own address, so give only a port; got {address!r}")
    return f"{wildcard if is_everywhere else host}:{port}"


def _port_of(address: str) -> int:
    return int(address.rpartition(":")[2] or 0)


def _is_reachable(address: str) -> bool:
    return bool(_port_of(address)) and not is_loopback(f"tcp://{address.removeprefix('tcp://')}")


def _ports(options: Mapping[str, str], config: Config) -> dict[str, int]:
    """Those that a Service can reach."""
    opened = {name: _port_of(options[name]) for name in PORT_NAMES if options.get(name)}
    # The relay and the hub also use the port after theirs.
    taken = {opened[name] + 1: PORT_NAMES[name] for name in ("relay_listen", "channels_listen")}
    for name, port in (opened | {"page": _port_of(config.metrics.page)}).items():
        if port and port in taken:
            raise _refusal(name, f"{port} is the pod's {taken[port]} port")
        taken[port] = PORT_NAMES.get(name, name)
    return {PORT_NAMES[name]: port for name, port in opened.items() if _is_reachable(options[name])}


def _doubts(deployment: Deployment, options: Mapping[str, str], config: Config) -> Iterator[tuple[str, str]]:
    """Options, each with what it needs besides the manifests."""
    for name in filter(options.get, (*PORT_NAMES, "page")):
        if 0 < _port_of(options[name]) < _FIRST_USER_PORT:
            yield (
                name,
                f"the container runtime must let users other than root listen below {_FIRST_USER_PORT}",
            )
        if name in PORT_NAMES and not _is_reachable(options[name]):
            yield name, f"no Service leads to {options[name]}: give only a port, and not 0"
    if config.cluster.etcd_user and deployment.etcd_image:
        yield "etcd_user", "the etcd of --etcd-image has no users until you add them"
    if options.get("group") not in (None, "", "shmcache"):
        yield "group", "the image must have this group, with the id of the pods' user"
    stores = {"archive": config.persistence.archive, "restore": config.persistence.restore}
    directories = {
        name: url.removeprefix("file://") for name, url in stores.items() if url.startswith("file://")
    }
    directories |= {name: options.get(name, "") for name in ("data_dir", "lost_writes_folder")}
    for name, path in directories.items():
        if not Path(posixpath.normpath(posixpath.join(STATE, path))).is_relative_to(STATE):
            yield name, f"a pod's only volume for data is {STATE}: add one for {path}"


def _check_storage(deployment: Deployment, config: Config) -> None:
    options = config.persistence
    try:
        needs_keeper(config)
    except ConfigError:
        names = "aof", "archive", "restore", "snapshot_every", "snapshot_after_writes", "until"
        name = next(name for name in names if getattr(options, name) not in ("off", "", 0))
        raise _refusal(name, "it needs --storage") from None
    for name, url in (("archive", options.archive), ("restore", options.restore)):
        _check_credentials(deployment, name, url)


def _check_credentials(deployment: Deployment, name: str, url: str) -> None:
    values = deployment.values
    # The variables of these two are known only in the pod, where `serve` checks them.
    if values.env_from or values.service_account_name:
        return
    try:
        check_credentials(url, {one.name: "true" if one.value_from else one.value for one in values.env})
    except ConfigError:
        raise _refusal(
            name,
            f"the pods have no credentials for {url}: give them with env, envFrom or serviceAccountName in "
            "the file of --values (docs/operations/kubernetes.md)",
        ) from None


def _check_files(options: Mapping[str, str], files: Mapping[str, bytes], config: Config) -> None:
    """With the server's own checks, on private copies as in the pod."""
    with tempfile.TemporaryDirectory() as directory:
        copies = {name: f"{directory}/{name}" for name in files}
        for name, content in files.items():
            Path(copies[name]).touch(0o600)
            Path(copies[name]).write_bytes(content)
        try:
            open_cipher(copies.get("data_key_file", ""))
            if config.resp.resp_tls:
                _check_certificate(copies)
            if "resp_acl_file" in copies:
                _check_users(Path(copies["resp_acl_file"]), config)
        except ConfigError as error:
            text = str(error)
            for name in sorted(copies, reverse=True):
                text = text.replace(copies[name], options[name])
            raise ConfigError(text) from None


def _check_certificate(paths: Mapping[str, str]) -> None:
    cert, key, ca = (paths.get(f"resp_tls_{part}", "") for part in ("cert", "key", "ca"))
    if not cert or not key:
        raise _refusal("resp_tls", "it needs --option resp-tls-cert=FILE and --option resp-tls-key=FILE")
    make_context(TlsSettings(listen="", host="", port=0, cert=cert, key=key, ca=ca, clients="required"))


def _default_user(path: Path) -> User | None:
    from shmcache.server.gateway import catalogue  # noqa: F401 (registers the commands that rules name)
    from shmcache.server.gateway.acl.shared import read_users

    return read_users(path).get(DEFAULT)


def _check_users(path: Path, config: Config) -> None:
    default = _default_user(path)
    if default is not None and default.is_open and config.resp.resp_protected:
        raise _refusal("resp_acl_file", "its user `default` has no password, and every pod could connect")
