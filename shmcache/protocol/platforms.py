"""What works only on Linux: the server and its shared memory (docs/internals/platforms.md)."""

from typing import Final

from .. import _engine
from ..errors import ConfigError

HAS_SERVER: Final = hasattr(_engine, "Port")
"""False on macOS, where the engine is built without the server's parts."""


def check_local_instances() -> None:
    """Raises ConfigError where no instance can run."""
    if not HAS_SERVER:
        raise ConfigError(
            "a local instance (shm://) needs Linux: use tcp://HOST:PORT for a server on Linux, "
            "or memory:// for a cache inside a Python process"
        )
