"""What the processes of an instance must have in common: layout versions of the shared memory, and how a supervisor starts and hears the others.

`python -m shmcache.server.layouts` prints the numbers. A supervisor that ran before an upgrade of the package asks this way what its new children would be.
"""

import json
import subprocess
import sys
from typing import Final

from .. import _engine
from ..errors import ConfigError
from ..protocol.releases import RELEASE
from ..protocol.shm.directory import DIRECTORY_LAYOUT_VERSION
from ..protocol.shm.persistence import PERSISTENCE_LAYOUT_VERSION
from ..protocol.shm.replication import REPLICATION_LAYOUT_VERSION

PROCESS_INTERFACE: Final = 4
"""Raise it when a supervisor and the processes of a later package would not fit: another module path in `server/supervisor/processes.py`,
another command line of `server/spawned.py`, a setting without which a process cannot start, another report or order.
"""
_ASK_S_MAX: Final = 10.0


def layouts() -> dict[str, int]:
    """Of this process."""
    return {
        "data": _engine.LAYOUT_VERSION,
        "entries": _engine.TREE_LAYOUT_VERSION,
        "log": _engine.LOG_VERSION,
        "directory": DIRECTORY_LAYOUT_VERSION,
        "persistence": PERSISTENCE_LAYOUT_VERSION,
        "replication": REPLICATION_LAYOUT_VERSION,
        "processes": PROCESS_INTERFACE,
        "release": RELEASE,
    }


def check_installed() -> None:
    """That a process which is started now can be one of this instance. Raises ConfigError."""
    command = [sys.executable, "-P", "-m", "shmcache.server.layouts"]
    try:
        done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, timeout=_ASK_S_MAX, check=True)
        installed = dict(json.loads(done.stdout))
    except (OSError, subprocess.SubprocessError, ValueError) as error:
        raise ConfigError(f"the currently installed package does not start: {error}") from None
    own = layouts()
    changed = [f"{name} {own[name]} -> {installed.get(name, 'older')}" for name in own if installed.get(name) != own[name]]
    if changed:
        raise ConfigError(
            f"the currently installed package has a different memory layout or release ({', '.join(changed)}), which "
            "a rolling restart cannot change: stop the instance and start it again, in a replica set one node at a time"
        )


if __name__ == "__main__":
    print(json.dumps(layouts()))
