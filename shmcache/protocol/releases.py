"""Which releases run together (docs/internals/releases.md).

Clients and servers work with the servers of their own release and of its two neighbours. All processes of one
instance run the same release.
"""

from typing import Final

from ..errors import ReleaseMismatch

RELEASE: Final = 5
"""This release's number, which servers send to their peers: 5 for 0.5.x."""
OLDEST_PEER: Final = RELEASE - 1
OLDER: Final = 1
"""Stands for the releases before 0.3, which send no number."""
TOO_OLD: Final = (
    f"runs a release that is too old for shmcache 0.{RELEASE}, "
    f"which needs servers of 0.{RELEASE} or 0.{OLDEST_PEER}"
)


def full_restart(instance: str = "NAME") -> str:
    return (
        f"Upgrade it with a full restart: run `shmcache stop {instance}`, and start it again. That keeps its "
        "data, unless it is ephemeral or was started automatically"
    )


def check_release(release: int, server: str, remedy: str = "") -> None:
    """Raises ReleaseMismatch. `remedy` is for a server that is too old."""
    if release < OLDEST_PEER:
        raise ReleaseMismatch(f"{server} {TOO_OLD}. {remedy or full_restart()}")
    if release > RELEASE + 1:
        raise ReleaseMismatch(
            f"{server} runs shmcache 0.{release}, which is too new for shmcache 0.{RELEASE}. "
            "Upgrade the shmcache package that reports this error"
        )


def check_instance(instance: str, release: int) -> None:
    """The same for an instance on this host."""
    check_release(release, f"instance {instance!r}", full_restart(instance))


def check_supervisor(instance: str, release: int) -> None:
    """That a process of this release can be a part of the instance. Raises ReleaseMismatch."""
    if release != RELEASE:
        raise ReleaseMismatch(
            f"instance {instance!r} runs another release than the installed one. {full_restart(instance)}"
        )
