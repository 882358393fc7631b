"""`python -m shmcache.server.child MODULE TITLE SETTINGS`: begin a child process in an interpreter of its own.

A supervisor starts the processes of another release so, in a rolling restart.
"""

import json
import sys

from .common.role import fill_role


def main() -> None:
    sys.exit(fill_role(sys.argv[1], sys.argv[2], json.loads(sys.argv[3])))


if __name__ == "__main__":
    main()
