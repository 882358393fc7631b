"""An instance that lives as long as a benchmark."""

import contextlib
import os
import sys
from collections.abc import Iterator
from typing import Any, Final

from shmcache.errors import Unavailable
from shmcache.protocol.shm.directory import Directory, DirectorySnapshot

from ...replication import relay_call
from .launcher import Process, wait_for

SYNC_S_MAX: Final = 900.0


class Instance(Process):
    """A server with `options` of shmcache.config. It runs in `python`, behind the words of `prefix`."""

    def __init__(
        self,
        options: dict[str, Any],
        label: str = "",
        prefix: tuple[str, ...] = (),
        python: str = sys.executable,
        **launch: bool,
    ) -> None:
        options = {"name": f"bench-{os.getpid()}{label}"} | options
        self.name: str = options["name"]
        flags = [f"--{key.replace('_', '-')}={value}" for key, value in options.items()]
        super().__init__(*prefix, python, "-P", "-m", "shmcache.server", *flags, **launch)

    def __str__(self) -> str:
        return "the benchmark's server"

    def is_ready(self) -> bool:
        return ", started in " in self.output()

    def purge(self) -> None:
        """Remove what it has left in shared memory."""
        from shmcache.server.supervisor.regions import purge, supervisor_alive

        # A child that was being forked holds the supervisor's lock a moment longer.
        wait_for(f"{self} to end", lambda: not supervisor_alive(self.name))
        purge(self.name)


@contextlib.contextmanager
def instance(
    prefix: tuple[str, ...] = (), python: str = sys.executable, label: str = "", **options: Any
) -> Iterator[str]:
    """The name of a running ephemeral instance. Raises Unavailable."""
    with Instance({"ephemeral": "true", "log_level": "warning"} | options, label, prefix, python) as server:
        yield server.name


def snapshot_of(name: str) -> DirectorySnapshot:
    return Directory.open(name).snapshot()


def tcp_endpoint(name: str) -> str:
    return next(one for one in snapshot_of(name).router_endpoints if one.startswith("tcp:"))


def wait_caught_up(name: str) -> None:
    """Raises Unavailable."""

    def link() -> Any:
        return relay_call(name, "replicas", timeout=SYNC_S_MAX)["links"][0]

    try:
        wait_for("the replica", lambda: link()["caught_up"], 0.05, SYNC_S_MAX)
    except Unavailable as error:
        raise Unavailable(f"{error}: {link()['last_error']}") from None


@contextlib.contextmanager
def replica_of(primary: str, *launch: Any, **options: Any) -> Iterator[str]:
    """A replica of that instance, once it has caught up. `launch`: as for `instance`. Raises Unavailable."""
    with instance(*launch, name=f"{primary}-replica", replica_of=tcp_endpoint(primary), **options) as name:
        wait_caught_up(name)
        yield name
