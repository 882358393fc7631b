"""What the processes of an instance must have in common: layout versions of the shared memory, and how a supervisor starts and hears the others.

`python -m shmcache.server.layouts` prints the numbers. A supervisor that ran before an upgrade of the package asks this way what its new children would be.
"""

import json
import subprocess
import sys
from typing import Final

from .. import _engine
from ..errors import ConfigError
from ..protocol.shm.directory import DIRECTORY_LAYOUT_VERSION
from ..protocol.shm.persistence import PERSISTENCE_LAYOUT_VERSION
from ..protocol.shm.replication import REPLICATION_LAYOUT_VERSION

PROCESS_INTERFACE: Final = 2
"""Another number where supervisor and processes of this release and the one before do not fit, whichever is older: another module path in
`server/supervisor/processes.py`, another command line of `server/child.py`, a setting without which a process cannot start, another report or order.
"""
_NOT_SAID: Final = {"entries": 1, "processes": 1, "log": 2}
"""Of earlier releases, which cannot read short headers, and of 0.1.0, whose processes do not hear a later supervisor's order to end.

A rolling restart from these releases works, because their supervisors do not compare these numbers.
"""
_ASK_S_MAX: Final = 10.0


def layouts() -> dict[str, int]:
    """Of this process. Releases that do not know `entries`, `log` or `processes` compare the others."""
    return {
        "data": _engine.LAYOUT_VERSION,
        "entries": _engine.SHORT_LAYOUT_VERSION,
        "log": _engine.LONG_NAMES_LOG_VERSION,
        "directory": DIRECTORY_LAYOUT_VERSION,
        "persistence": PERSISTENCE_LAYOUT_VERSION,
        "replication": REPLICATION_LAYOUT_VERSION,
        "processes": PROCESS_INTERFACE,
    }


def check_installed(log_version: int = 1) -> None:
    """That a process which is started now can be one of this instance, whose log regions have that version. Raises ConfigError."""
    command = [sys.executable, "-P", "-m", "shmcache.server.layouts"]
    try:
        answer = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, timeout=_ASK_S_MAX, check=True).stdout
        installed = _NOT_SAID | dict(json.loads(answer))
    except (OSError, subprocess.SubprocessError, ValueError) as error:
        raise ConfigError(f"the currently installed package does not start: {error}") from None
    own = layouts()
    if log_version <= installed["log"]:
        del own["log"]
    changed = [f"{name} {own[name]} -> {installed.get(name)}" for name in own if installed.get(name) != own[name]]
    if changed:
        raise ConfigError(
            f"the currently installed package has a different memory layout ({', '.join(changed)}), which "
            "a rolling restart cannot change: stop the instance and start it again"
        )


if __name__ == "__main__":
    print(json.dumps(layouts()))
