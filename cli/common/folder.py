"""Which data folder a command works on, and calls to the keeper that writes it."""

from pathlib import Path
from typing import Annotated, Any

import typer

from shmcache.errors import ConfigError, InstanceNotFound, Unavailable

from .connection import call_process, process_endpoint, start_process
from .sets import note_one_node

DataDir = Annotated[
    Path | None, typer.Option("--data-dir", help="Data directory to use instead of a running instance's.", show_default=False)
]
StoppedDir = Annotated[
    Path, typer.Option("--data-dir", envvar="SHMCACHE_DATA_DIR", help="Data directory of a stopped instance.")
]
DataKeyFile = Annotated[
    str, typer.Option("--data-key-file", envvar="SHMCACHE_DATA_KEY_FILE", help="Key file, if the data is encrypted.", show_default=False)
]


def data_cipher(folder: Path, key_file: str) -> Any:
    """The keys of what is in a folder; None if nothing needs any. Raises ConfigError, WrongKey if what is there is encrypted with another one."""
    from shmcache.persistence.blocks import open_cipher
    from shmcache.persistence.recovery import check_keys, read_consistently

    cipher = open_cipher(key_file)
    read_consistently(folder, lambda: check_keys(folder, cipher))
    return cipher


def keeper_call(name: str, call: str, arguments: dict[str, Any] | None = None, timeout: float = 5.0, *, start: bool = False) -> Any:
    """A control call to an instance's keeper; with `start` it is started if there is none. Raises InstanceNotFound if there is none, Unavailable, CacheTimeout, ResponseError."""
    from shmcache.protocol.shm.persistence import PersistenceRegion
    from shmcache.server.supervisor.regions import supervisor_alive

    if not supervisor_alive(name):
        raise InstanceNotFound(f"instance {name!r} is not running" + ("" if start else "; pass --data-dir to use its files on disk"))
    if start:
        start_process(name, "keeper", timeout)
    PersistenceRegion.open(name).close()
    if not Path(process_endpoint(name, "keeper").removeprefix("ipc://")).exists():
        raise Unavailable(f"the keeper of instance {name!r} is not running or still starting")
    return call_process(name, "keeper", call, arguments, timeout)


def existing_folder(path: Path) -> Path:
    """The folder itself. Raises ConfigError if it is no data folder."""
    from shmcache.persistence.segments import FOLDER as LOG
    from shmcache.persistence.snapshots import FOLDER as SNAPSHOTS

    if not path.is_dir():
        raise ConfigError(f"{path} is not a directory")
    if not (path / SNAPSHOTS).is_dir() or not (path / LOG).is_dir():
        raise ConfigError(f"{path} is not a data directory: it has no {SNAPSHOTS}/ and {LOG}/")
    return path


def find_folder(name: str, data_dir: Path | None) -> Path:
    """The folder that was named, else that of a running instance."""
    if data_dir is None:
        note_one_node(name)
    return existing_folder(data_dir if data_dir is not None else Path(keeper_call(name, "status")["data_dir"]))
