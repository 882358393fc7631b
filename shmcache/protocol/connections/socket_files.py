"""The permissions of Unix socket files."""

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path


@contextlib.contextmanager
def private_socket(path: str | Path, gid: int, group_mode: int = 0o660) -> Iterator[None]:
    """The block binds `path`, which has mode 0600 from then on. A group (`gid` >= 0) gets access afterwards.

    ZeroMQ listens as it binds, so a connection could precede a chmod. The umask applies to all threads:
    the block must do nothing else.
    """
    before = os.umask(0o177)
    try:
        yield
    finally:
        os.umask(before)
    if gid >= 0:
        os.chown(path, -1, gid)
        os.chmod(path, group_mode)
