"""Replaces addresses by `memory://` ones while an application's tests run (docs/guides/testing.md)."""

import hashlib
import os
from typing import Final

from ...protocol.shm.search import DEFAULT_INSTANCE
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


def address_of(url: Url | None) -> str | None:
    """Where a new client or cache connects: as `given_url`, unless the process is isolated."""
    found = given_url(url)
    if not _usual:
        return found
    found = in_memory(found)
    return _DEFAULT if found == _usual[0] and not found.startswith("shm://") else found
