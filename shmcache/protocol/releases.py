"""Which releases run together (docs/internals/releases.md).

Programs, clients and stored data of every release keep working. A server process or a client works only with
the servers of its own release and of the previous one. Of two releases, the newer one checks the other.
"""

from typing import Final

from ..errors import ReleaseMismatch

RELEASE: Final = 4
"""This release's number, which servers send to their peers: 4 for 0.4.x."""
OLDEST_PEER: Final = 3
OLDEST_SUPERVISOR: Final = 4
"""Whose child this release can be: the other processes of 0.3 cannot read the trees of large collections."""
OLDER: Final = 1
"""Stands for the releases before 0.3, which send no number."""
TOO_OLD: Final = "runs a release that is too old for shmcache 0.4, which needs servers of 0.4 or 0.3"


def full_restart(instance: str = "NAME") -> str:
    return (
        f"Upgrade it with a full restart: run `shmcache stop {instance}`, and start it again. That keeps its "
        "data, unless it is ephemeral or was started automatically"
    )


def check_release(release: int, server: str, remedy: str = "") -> None:
    """`release` is that of the server's oldest process. Raises ReleaseMismatch."""
    if release < OLDEST_PEER:
        raise ReleaseMismatch(f"{server} {TOO_OLD}. {remedy or full_restart()}")


def check_instance(instance: str, release: int) -> None:
    """The same for an instance on this host."""
    check_release(release, f"instance {instance!r}", full_restart(instance))


def check_supervisor(instance: str, release: int) -> None:
    """That a process of this release can be a part of the instance. Raises ReleaseMismatch."""
    check_instance(instance, release)
    if release < OLDEST_SUPERVISOR:
        raise ReleaseMismatch(f"instance {instance!r} has another memory layout. {full_restart(instance)}")
