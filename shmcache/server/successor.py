"""`python -m shmcache.server.successor MODULE TITLE FD`: a child process that starts before its turn.

In a rolling restart of a cluster node, it imports the package while its predecessor still serves. It reports
that on the descriptor FD, and then waits there for one line with its settings.
"""

import importlib
import json
import os
import sys

from .common.role import fill_role


def main(module: str, title: str, fd: int) -> int:
    importlib.import_module(module)
    os.write(fd, b"\n")
    return await_turn(module, title, fd)


def await_turn(module: str, title: str, fd: int) -> int:
    """Wait for the settings, then fill the role. Returns the exit code."""
    os.set_blocking(fd, True)
    line = bytearray()
    # Byte by byte, because the order to stop may follow.
    while not line.endswith(b"\n"):
        if not (byte := os.read(fd, 1)):
            return 0
        line += byte
    os.set_blocking(fd, False)
    return fill_role(module, title, json.loads(line))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1], sys.argv[2], int(sys.argv[3])))
