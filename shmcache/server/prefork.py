"""`python -m shmcache.server.prefork MODULE TITLE FD [TITLE FD ...]`: successors that share memory.

It imports the module, forks a successor (successor.py) for each FD, writes its pid to the FD, and exits.
The supervisor adopts the successors (supervisor/restarting/prefork.py).
"""

import gc
import importlib
import os
import sys

from .common.spawn import may_fork
from .successor import await_turn


def main(module: str, titles: dict[int, str]) -> int:
    importlib.import_module(module)
    if not may_fork():
        return 1
    # A garbage collection would write to the shared objects.
    gc.freeze()
    for fd, title in titles.items():
        if (pid := os.fork()) == 0:
            for other in titles.keys() - {fd}:
                os.close(other)
            return await_turn(module, title, fd)
        os.write(fd, b"%d" % pid)
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1], dict(zip(map(int, sys.argv[3::2]), sys.argv[2::2], strict=True))))
