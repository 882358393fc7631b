"""A server that a client has started: its log, its size, and its other defaults (docs/guides/auto-start.md)."""

import contextlib
import os
import signal
import sys
from pathlib import Path
from typing import Final

import setproctitle

from ....config import Config, format_size, load
from ....errors import ConfigError, LayoutMismatch, NoSpace, ShmcacheError
from ....limits import OWN_IDLE_S, OWN_MEMORY_BYTES_MAX, OWN_MEMORY_BYTES_MIN, RATE_LIMITS_MEMORY_BYTES_MAX
from ....protocol.shm.directory import Trait, traits_of
from ....protocol.shm.names import is_automatic
from ....protocol.shm.regions import check_owner, owner_of
from ....protocol.shm.runs import is_of_run
from ....protocol.shm.search import limits_instance
from ...common import exit_codes
from ...common.paths import prepare_runtime_dir, runtime_dir
from ..cgroups import allowance
from ..regions import SHM, adoptable, leftovers, list_objects
from ..start import complain, run
from ..startup_data.privacy import is_marked, lets_others_write
from .launch import Launch

_MB: Final = 1 << 20
_PATHS: Final = (
    "DATA_DIR", "DATA_KEY_FILE", "RUNTIME_DIR", "KEYS", "SERVER_KEY", "AUTHORIZED", "OPERATOR_KEYS", "LOST_WRITES_FOLDER",
    "RESP_ACL_FILE", "RESP_PASSWORD_FILE", "RESP_TLS_CERT", "RESP_TLS_KEY", "RESP_TLS_CA",
    "RESP_SENTINEL_PASSWORD_FILE",
)  # fmt: skip


def main() -> None:
    """Arguments: the instance, the starter's name and pid. Stderr is the start object."""
    instance, starter, pid = sys.argv[1:]
    launch = Launch(instance, os.dup(2), starter, int(pid))
    try:
        if instance == limits_instance():
            _use_options_for_limits()
        _leave_starter()
        launch.log = _open_log(instance)
        setproctitle.setproctitle(f"shmcache {instance}: supervisor")
        code = run(_config(instance), launch)
        if not code and is_of_run(instance):
            # No later server has this name, so none would replace the log.
            Path(launch.log).unlink(missing_ok=True)
        sys.exit(code)
    except (ShmcacheError, OSError) as error:
        sys.exit(complain(error, exit_codes.START_FAILED, launch))
    except Exception as error:
        launch.fail(repr(error))
        raise


def _use_options_for_limits() -> None:
    """The starter's variables are meant for its cache, which has taken their ports and data directory."""
    for name in os.environ.keys() - {"SHMCACHE_RUNTIME_DIR", "SHMCACHE_IDLE_TIMEOUT"}:
        if name.startswith("SHMCACHE_"):
            del os.environ[name]
    os.environ["SHMCACHE_POLICY"] = "noeviction"


def _leave_starter() -> None:
    """Undo what a process inherits. Relative paths in variables keep their meaning."""
    signal.pthread_sigmask(signal.SIG_SETMASK, ())
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    os.umask(0o077)
    for name in (*_PATHS, "PEER_KEYS"):
        value = os.environ.get(f"SHMCACHE_{name}")
        if value and (name in _PATHS or os.path.exists(value)):
            os.environ[f"SHMCACHE_{name}"] = os.path.abspath(value)
    os.chdir("/")
    # After `su` it is another user's, after a logout it is gone.
    if not _is_own(Path(os.environ.get("XDG_RUNTIME_DIR", ""))):
        os.environ.pop("XDG_RUNTIME_DIR", None)
    try:
        prepare_runtime_dir(runtime_dir(), gid=-1)
    except ConfigError:
        # In a container with a read-only file system only /dev/shm can be written.
        os.environ.setdefault("SHMCACHE_RUNTIME_DIR", f"{SHM}/shmcache-{os.geteuid()}")


def _is_own(folder: Path) -> bool:
    return os.access(folder, os.W_OK) and folder.stat().st_uid == os.geteuid()


def _open_log(instance: str) -> str:
    """Send stderr to a new log in the user's state folder, else beside the sockets; returns its path."""

    def begin(folder: Path) -> str:
        path = folder / f"{instance}.log"
        fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_APPEND | os.O_NOFOLLOW, 0o600)
        os.dup2(fd, 2)
        os.close(fd)
        return str(path)

    state = Path(os.environ.get("XDG_STATE_HOME") or os.path.expanduser("~/.local/state"), "shmcache")
    with contextlib.suppress(OSError):
        # Under `sudo`, HOME may be another user's.
        if state.is_absolute() and _is_own(next(path for path in (state, *state.parents) if path.exists())):
            state.mkdir(parents=True, exist_ok=True)
            return begin(state)
    prepare_runtime_dir(runtime_dir(), gid=-1)
    return begin(runtime_dir())


def log_bytes(memory_bytes: int) -> int:
    return min(max(round(memory_bytes / 16 / _MB), 1), 16) * _MB


def memory_bytes(host_bytes: int, free_bytes: int) -> int:
    """The size of the cache, given the host's memory and the free space in /dev/shm. Raises NoSpace."""
    least = 2 * (OWN_MEMORY_BYTES_MIN + log_bytes(OWN_MEMORY_BYTES_MIN))
    if free_bytes < least:
        raise NoSpace(
            f"/dev/shm has {free_bytes // _MB} MB free, but the smallest cache needs {least // _MB} MB: "
            "enlarge it (docker run --shm-size=1g)"
        )
    half = free_bytes // 2
    return min(OWN_MEMORY_BYTES_MAX, host_bytes // 8, half - log_bytes(half)) // _MB * _MB


def _memory_here(instance: str) -> int:
    host = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    host = min(host, allowance().memory_bytes or host)
    space = os.statvfs(SHM)
    taken = sum(item.allocated_bytes for item in list_objects(instance))
    # Rounded, because the start object has taken a page.
    free = round((space.f_bavail * space.f_frsize + taken) / _MB) * _MB
    size = memory_bytes(host, free)
    if instance == limits_instance():
        # The cache may still grow into its half of /dev/shm.
        return min(max(size // 2, OWN_MEMORY_BYTES_MIN), RATE_LIMITS_MEMORY_BYTES_MAX)
    if size < memory_bytes(host, host):
        print(
            f"shmcache: the cache has only {format_size(size)}, because /dev/shm has {format_size(free)} free: "
            "docker run --shm-size=2g",
            file=sys.stderr,
        )
    return size


def _config(instance: str) -> Config:
    for path in SHM.glob(f"shmcache.{instance}.*"):
        check_owner(f"/{path.name}", owner_of(f"/{path.name}"))
    defaults = {"WORKERS": "1", "EPHEMERAL": "true", "IDLE_TIMEOUT": f"{OWN_IDLE_S}s", "LOG_LEVEL": "warning"}
    environ = {f"SHMCACHE_{name}": value for name, value in defaults.items()} | dict(os.environ)
    if "SHMCACHE_MEMORY" not in environ:
        environ["SHMCACHE_MEMORY"] = str(_memory_here(instance))
    config = load({"name": instance}, environ=environ)
    if workers := config.instance.workers:
        environ.setdefault("SHMCACHE_LOG_SIZE", str(log_bytes(config.memory.memory // workers)))
    return load({"name": instance, "cold": config.instance.cold or _discards_leftovers(config)}, environ=environ)


def _discards_leftovers(config: Config) -> bool:
    """Whether the regions of a killed server are of no use. Raises ConfigError if `serve` has kept them."""
    instance = config.instance.name
    if not config.instance.ephemeral or not any(item.name.endswith(".data") for item in list_objects(instance)):
        return False
    if not is_automatic(instance) and Trait.BACKGROUND not in traits_of(instance):
        raise ConfigError(
            "it has data from `shmcache serve`, which an auto-started server would remove when it stops: "
            f"`shmcache serve --name {instance}` serves them, `shmcache stop {instance} --purge` removes "
            "them"
        )
    try:
        adoptable(leftovers(instance))
    except (LayoutMismatch, ConfigError):
        return True
    return not config.persistence.data_dir and not lets_others_write(config) and not is_marked(instance)
