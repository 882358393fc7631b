"""`python -m shmcache.server.spawned MODULE TITLE SETTINGS`: run a child process in a new interpreter.

After a rolling restart, a supervisor starts its children this way, so that they run the installed package.
"""

import json
import sys

from .common.role import fill_role


def main() -> None:
    sys.exit(fill_role(sys.argv[1], sys.argv[2], json.loads(sys.argv[3])))


if __name__ == "__main__":
    main()
