"""The only user of the Sentinel ports. ACL commands neither show nor change it."""

from pathlib import Path
from typing import Final

from ....errors import ConfigError
from .shared import read_users, write_users
from .users import DEFAULT, User

_COMMANDS: Final = (
    *("sentinel", "ping", "info", "role", "subscribe", "unsubscribe", "psubscribe", "punsubscribe"),
    *(f"client|{name}" for name in ("id", "info", "getname", "setname", "setinfo")),
    *(f"client|{name}" for name in ("no-evict", "no-touch", "tracking")),
)
"""In addition to AUTH, HELLO, QUIT and RESET, which every user has."""


def _path(folder: Path, instance: str) -> Path:
    return folder / f"{instance}.sentinel-user"


def store(folder: Path, instance: str, password: str) -> Path:
    """For the gateways, whose settings other users of the host may read. Raises ConfigError."""
    user, path = User(DEFAULT), _path(folder, instance)
    login = [f">{password}"] if password else ["nopass", "-sentinel|failover"]
    for rule in ("on", "&*", *(f"+{name}" for name in _COMMANDS), *login):
        user.apply(rule)
    try:
        write_users(path, {DEFAULT: user}, syncs=False)
    except OSError as error:
        raise ConfigError(f"resp_sentinel: {path}: {error.strerror}") from None
    return path


def load(folder: Path, instance: str) -> dict[str, User]:
    """By name. Raises ConfigError."""
    return read_users(_path(folder, instance))
