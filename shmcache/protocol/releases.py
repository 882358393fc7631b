"""Which releases run together (docs/internals/releases.md).

Programs, clients and stored data of every release keep working. A server process or a client works only with
the servers of its own release and of the previous one. Of two releases, the newer one checks the other.
"""

from typing import Final

from ..errors import ReleaseMismatch

RELEASE: Final = 3
"""This release's number, which servers send to their peers: 3 for 0.3.x."""
OLDEST_PEER: Final = 2
OLDER: Final = 1
"""Stands for all releases before `OLDEST_PEER`."""
TOO_OLD: Final = (
    "runs a release that is too old for shmcache 0.3, which needs servers of 0.3 or of the last 0.2.0 "
    "(commit e86580b9)"
)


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
