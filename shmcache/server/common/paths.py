"""Where an instance keeps its unix sockets, and files that live as long as it runs."""

import grp
import os
import stat
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from ...errors import ConfigError
from ...limits import SOCKET_PATH_BYTES_MAX
from ...protocol.wire.supervisor_requests import socket_folder as socket_folder

_SYSTEM: Final = Path("/run/shmcache")


def runtime_dir(configured: str = "", environ: Mapping[str, str] = os.environ) -> Path:
    """The folder: as configured, else `$SHMCACHE_RUNTIME_DIR`, else the system's for root and whoever owns it, else the user's own.

    Clients need not know it: the directory names the sockets.
    """
    if configured or environ.get("SHMCACHE_RUNTIME_DIR"):
        return Path(configured or environ["SHMCACHE_RUNTIME_DIR"]).absolute()
    own = environ.get("XDG_RUNTIME_DIR", "")
    # A logout takes away what logind gave to root, and a cleaner what is in /tmp.
    if own in ("", "/run/user/0") and _owns_system_dir():
        return _SYSTEM
    return former_runtime_dirs(environ)[0]


def _owns_system_dir() -> bool:
    try:
        return _SYSTEM.lstat().st_uid == os.geteuid()
    except FileNotFoundError:
        return os.geteuid() == 0 and os.access(_SYSTEM.parent, os.W_OK)


def former_runtime_dirs(environ: Mapping[str, str] = os.environ) -> list[Path]:
    """Where earlier releases, and users without a folder of the system's, have it."""
    own = [Path(environ["XDG_RUNTIME_DIR"], "shmcache")] if environ.get("XDG_RUNTIME_DIR") else []
    return [*own, Path(f"/tmp/shmcache-{os.getuid()}")]


def state_dir(instance: str, environ: Mapping[str, str] = os.environ) -> Path:
    """Where an instance keeps data on disk that was started without a folder for them, if somebody asks for it."""
    if environ.get("XDG_STATE_HOME"):
        return Path(environ["XDG_STATE_HOME"], "shmcache", instance).absolute()
    if os.getuid() == 0:
        return Path("/var/lib/shmcache", instance)
    if environ.get("HOME"):
        return Path(environ["HOME"], ".local/state/shmcache", instance).absolute()
    # A user without a home: beside its sockets.
    return runtime_dir(environ=environ) / "state" / instance


def group_id(group: str) -> int:
    """Id of a group; -1 (leave as it is) for the empty name. Raises ConfigError if there is none."""
    if not group:
        return -1
    try:
        return grp.getgrnam(group).gr_gid
    except KeyError:
        raise ConfigError(f"group: there is no group {group!r} on this host") from None


def prepare_runtime_dir(folder: Path, gid: int) -> None:
    """Make the folder, for the user (and those who may use one of its sockets) only. Raises ConfigError if somebody else could plant
    sockets there.
    """
    try:
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        status = folder.lstat()
        if not stat.S_ISDIR(status.st_mode) or status.st_uid != os.geteuid():
            raise ConfigError(f"runtime_dir: {folder} is not a directory owned by the user that starts the server")
        # Several instances may share it, each open to another group: the modes of the sockets say to whom. Nobody else may list it.
        # The system's also contains the directories of the systemd units, which run as another user.
        folder.chmod(0o711 if gid >= 0 or folder == _SYSTEM else status.st_mode & 0o711)
    except OSError as error:
        raise ConfigError(f"runtime_dir: {folder}: {error.strerror}") from None


def socket_path(folder: str | Path, instance: str, part: str) -> Path:
    """The socket file of a process, such as `w0` or `router`. Raises ConfigError if the path is too long for a socket."""
    path = Path(folder, f"{instance}.{part}.sock")
    if len(os.fsencode(path)) > SOCKET_PATH_BYTES_MAX:
        raise ConfigError(
            f"runtime_dir: {path} is longer than the {SOCKET_PATH_BYTES_MAX} bytes that a Unix socket path "
            "can have: choose a shorter directory or instance name"
        )
    return path


def ipc_endpoint(folder: str | Path, instance: str, part: str) -> str:
    """The `socket_path` for ZeroMQ."""
    return f"ipc://{socket_path(folder, instance, part)}"


def remove_socket(endpoint: str) -> None:
    """Remove the socket file of an ipc endpoint, if there is one; nothing else is touched."""
    path = Path(endpoint.removeprefix("ipc://"))
    try:
        if stat.S_ISSOCK(path.lstat().st_mode):
            path.unlink()
    except FileNotFoundError:
        pass


def bell_path(folder: str | Path, instance: str, part: str) -> Path:
    """Socket file of a process' doorbell."""
    return Path(folder, f"{instance}.{part}.bell")


def figures_path(folder: str, instance: str, number: int) -> Path:
    """Of the gateway with this number. Raises ConfigError if the path is too long for a socket."""
    return socket_path(folder, instance, f"gateway{number}")
