"""Names of an instance and of its objects in /dev/shm."""

import re
from typing import Final, Literal

from ...errors import ConfigError

RegionKind = Literal["data", "hints", "log"]
REGION_KINDS: Final[tuple[RegionKind, ...]] = ("data", "hints", "log")
NAME_PREFIX: Final = "/shmcache."
_ADDRESS: Final = re.compile(r"tcp://(?:\[[0-9a-fA-F:.]+(?:%[\w.-]+)?\]|[^:/\s]+):(\d{1,5})", re.ASCII)
_INSTANCE: Final = re.compile(r"[A-Za-z0-9_-]{1,40}", re.ASCII)
_AUTOMATIC: Final = re.compile(r"u[0-9]+-[\w-]*-[0-9a-f]{10}", re.ASCII)
_OF_PORT: Final = re.compile(r"users|permits[0-9]+")


def check_instance_name(name: str) -> str:
    """The name itself. Raises ConfigError if it cannot name an instance."""
    if not _INSTANCE.fullmatch(name):
        raise ConfigError(f"instance name {name!r} must be 1 to 40 of the characters A-Z a-z 0-9 _ -")
    return name


def is_automatic(instance: str) -> bool:
    """Whether the instance is named after a project, a test run or a data directory."""
    return _AUTOMATIC.fullmatch(instance) is not None


def check_address(address: str) -> str:
    """The address itself, `tcp://HOST:PORT`. Raises ConfigError if it is none."""
    match = _ADDRESS.fullmatch(address)
    if match is None or int(match[1]) > 65535:
        raise ConfigError(f"{address!r} is not tcp://HOST:PORT")
    return address


def directory_name(instance: str) -> str:
    """POSIX name of the region that every client maps first."""
    return f"{NAME_PREFIX}{check_instance_name(instance)}.directory"


def region_name(instance: str, shard: int, kind: RegionKind) -> str:
    """POSIX name of one of a shard's regions."""
    return f"{NAME_PREFIX}{check_instance_name(instance)}.{shard}.{kind}"


def replication_name(instance: str) -> str:
    """POSIX name of the region that the relay keeps."""
    return f"{NAME_PREFIX}{check_instance_name(instance)}.replication"


def cluster_name(instance: str) -> str:
    """POSIX name of the region with a cluster node's primary lease."""
    return f"{NAME_PREFIX}{check_instance_name(instance)}.cluster"


def persistence_name(instance: str) -> str:
    """POSIX name of the region that says what is on disk."""
    return f"{NAME_PREFIX}{check_instance_name(instance)}.persistence"


def history_name(instance: str) -> str:
    """POSIX name of the region with the last day's figures and events."""
    return f"{NAME_PREFIX}{check_instance_name(instance)}.history"


def private_name(instance: str) -> str:
    """POSIX name of the mark that only one user can have written the regions."""
    return f"{NAME_PREFIX}{check_instance_name(instance)}.private"


def claims_name(instance: str) -> str:
    """POSIX name of the board on which workers claim shards."""
    return f"{NAME_PREFIX}{check_instance_name(instance)}.claims"


def caches_name(instance: str) -> str:
    """POSIX name of the region in which caches mark dropped writes and count their loads."""
    return f"{NAME_PREFIX}{check_instance_name(instance)}.caches"


def users_name(instance: str) -> str:
    """POSIX name of the number that changes with the users of the Redis port."""
    return f"{NAME_PREFIX}{check_instance_name(instance)}.users"


def permits_name(instance: str, gateway: int) -> str:
    """POSIX name of a gateway's permits for local reads by Redis clients."""
    return f"{NAME_PREFIX}{check_instance_name(instance)}.permits{gateway}"


def libraries_name(instance: str) -> str:
    """POSIX name of the spare copy of the function libraries."""
    return f"{NAME_PREFIX}{check_instance_name(instance)}.functions"


def cutover_name(instance: str) -> str:
    """POSIX name of the state of an import that has paused its Redis."""
    return f"{NAME_PREFIX}{check_instance_name(instance)}.cutover"


def start_name(instance: str) -> str:
    """POSIX name of the object that is locked while a client starts the server."""
    return f"{NAME_PREFIX}{check_instance_name(instance)}.start"


def instance_of(object_name: str) -> str | None:
    """Instance that an object of /dev/shm (with or without the leading slash) belongs to; None if it is not
    one of ours.
    """
    parts = object_name.removeprefix("/").split(".")
    if len(parts) < 3 or parts[0] != "shmcache" or not _INSTANCE.fullmatch(parts[1]):
        return None
    is_directory = parts[2:] in (["directory"], ["replication"], ["persistence"], ["private"], ["history"], ["cluster"], ["claims"], ["functions"], ["caches"], ["cutover"])
    is_region = len(parts) == 4 and parts[2].isdecimal() and parts[3] in REGION_KINDS
    is_of_port = len(parts) == 3 and _OF_PORT.fullmatch(parts[2])
    return parts[1] if is_directory or is_region or is_of_port else None
