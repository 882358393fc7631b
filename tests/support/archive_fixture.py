"""Records an archive with three histories: `python -m tests.support.archive_fixture DIRECTORY`.

Run it only for a new layout of the archive. `tests/persistence/test_archive_fixture.py` restores the result.
"""

import sys
import time
from datetime import UTC, datetime
from pathlib import Path

from tests.lifecycles.backups import wait_saved
from tests.persistence.calls import execute, keeper_call
from tests.support.instance import instance_folder
from tests.support.shifted_clock import ShiftedClock

_AGE_S = 3 * 365 * 86_400
"""The recorded times are in the past also for a machine whose clock is late."""


def record(directory: Path) -> None:
    """Each start has an empty disk. The last one stores no key, so its history stays incomplete."""
    options = {"archive": (directory / "archive").as_uri(), "archive_every": "100ms", "aof": "always"}
    with ShiftedClock() as clock, instance_folder(workers=1, **options) as node:
        clock.jump(-_AGE_S)
        node.environment = clock.environment
        for history in ("first", "second"):
            execute(node.start(data_dir=node.folder / history), "SET", "snapshot", history)
            keeper_call(node, "save")
            execute(node, "SET", "log", history)
            if history == "first":
                time.sleep(1)
                until = datetime.fromtimestamp(time.time() - _AGE_S, UTC)
                (directory / "until.txt").write_text(until.isoformat(timespec="milliseconds") + "\n")
                time.sleep(1)
                execute(node, "SET", "log", "too late")
            wait_saved(node)
            assert node.stop() == 0
        keeper_call(node.start(data_dir=node.folder / "third"), "save")
        wait_saved(node)


if __name__ == "__main__":
    record(Path(sys.argv[1]).absolute())
