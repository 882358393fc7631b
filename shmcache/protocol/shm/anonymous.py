"""Regions without a name, for `memory://`."""

import contextlib
import os

from ..connections.kernel import memfd_create


def anonymous_region() -> int:
    """The descriptor of an empty region, which ends with its last descriptor and mapping. Raises OSError."""
    # macOS lacks the call, and some sandboxes forbid it.
    with contextlib.suppress(AttributeError, PermissionError):
        return memfd_create("shmcache")
    import tempfile

    with tempfile.TemporaryFile(prefix="shmcache-") as file:
        return os.dup(file.fileno())
