"""The address of a new client. It is `memory://` in isolated tests (docs/guides/testing.md) and on macOS."""

import functools
import hashlib
import os
from typing import Final

from ...protocol.platforms import HAS_SERVER
from ...protocol.shm.search import DATA_DIR_VARIABLE, DEFAULT_INSTANCE, instance_for, project_instance
from .projects import current_project
from .url import MEMORY, Url, given_url, memory_name, parse

TEST_SERVER: Final = "shmcache-test-"
"""The start of a temporary server's name. Such an address is never replaced."""
_DEFAULT: Final = MEMORY + DEFAULT_INSTANCE
_usual: list[str] = []
"""Empty until `begin`; then the replacement of what SHMCACHE_URL was."""


def is_on() -> bool:
    return bool(_usual)


def begin() -> None:
    """Child processes get the variable, so their `Cache()` stays away from the running instance too."""
    if not _usual:
        _usual.append(in_memory(given_url(None)))
        os.environ["SHMCACHE_URL"] = _DEFAULT


def in_memory(url: str | None) -> str:
    """The replacement of a result of `given_url`. Each instance has its own. Raises ConfigError."""
    if url is not None and (memory_name(url) is not None or url.startswith(f"shm://{TEST_SERVER}")):
        return url
    address = parse(url)
    return MEMORY + (
        address.instance or hashlib.sha256(repr(sorted(address.routers)).encode()).hexdigest()[:16]
    )


@functools.cache
def _instead_of_a_server() -> str:
    """Logs once per process."""
    import logging

    logging.getLogger("shmcache").warning(
        "shmcache: a server needs Linux, so this process has a cache of its own (memory://). "
        "Set SHMCACHE_URL to tcp://HOST:PORT to share one, or to memory:// to hide this message"
    )
    return _DEFAULT


def address_of(url: Url | None, *, starts: bool = False) -> str | None:
    """Where a new client or cache connects: as `given_url`, unless the process is isolated.

    `starts`: without an address the caller starts a server, which macOS cannot.
    """
    found = given_url(url)
    if not _usual:
        return _instead_of_a_server() if found is None and starts and not HAS_SERVER else found
    found = in_memory(found)
    return _DEFAULT if found == _usual[0] and not found.startswith("shm://") else found


def own_address(data_dir: str | None = None) -> str:
    """For a client without an address: that of its data directory, or else of its project."""
    data_dir = data_dir or os.environ.get(DATA_DIR_VARIABLE)
    return f"shm://{instance_for(data_dir) if data_dir else project_instance(current_project())}"
