"""A Redis-like cache in POSIX shared memory.

import shmcache
cache = shmcache.Cache()              # Python values; starts a server if none runs
cache.get_or_compute("user:7", load_user, ttl=60)

client = shmcache.connect(start=True)  # Redis' commands
client.set("greeting", "hello", ex=60)
client.get("greeting")                # b"hello", read from shared memory
"""

import os.path as _path
import sys as _sys
from importlib import import_module
from typing import TYPE_CHECKING, Any

if _path.isdir(_path.join(__path__[0], "engine")):
    import_module("._checkout", __name__).use_installed()

from . import errors
from .errors import ShmcacheError

if "unittest" in _sys.modules:
    # A test run has to begin before it starts child processes, even if it never creates a cache itself.
    import_module(".protocol.shm.runs", __name__).run_instance()

if TYPE_CHECKING:
    from . import aio
    from .cache.sync import Cache, cached
    from .client.blocking import Client, Pipeline, connect

    __version__: str

__all__ = ["Cache", "Client", "Pipeline", "ShmcacheError", "aio", "cached", "connect", "errors"]

_CLIENT = ("Client", "Pipeline", "connect")


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__, "__version__"})


# Hidden from type checkers, which would accept any misspelled name.
if not TYPE_CHECKING:

    def __getattr__(name: str) -> Any:
        """Import the clients on demand: servers and tools use parts of the package without them."""
        if name in _CLIENT:
            return getattr(import_module(".client.blocking", __name__), name)
        if name in ("Cache", "cached"):
            return getattr(import_module(".cache.sync", __name__), name)
        if name == "aio":
            return import_module(".aio", __name__)
        if name == "__version__":
            from importlib import metadata

            try:
                return metadata.version(__name__)
            except metadata.PackageNotFoundError:
                return "unknown"
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
