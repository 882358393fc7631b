"""An archive that release 6a60c3d3 wrote still restores. `tests/support/archive_fixture.py` recorded it."""

import shutil
from pathlib import Path

import pytest

from tests.persistence.calls import execute
from tests.support.instance import running_instance
from tests.support.object_store import CHEAP_RESTORE

FIXTURE = Path(__file__).parents[1] / "fixtures/archive-histories"


@pytest.mark.slow_after_first
@pytest.mark.parametrize("history", [b"second", b"first"])
def test_a_restore_reads_the_newest_complete_history_or_that_of_its_time(tmp_path, history):
    archive = shutil.copytree(FIXTURE / "archive", tmp_path / "archive")
    until = (FIXTURE / "until.txt").read_text().strip() if history == b"first" else "0"
    with running_instance(
        workers=1,
        data_dir=tmp_path / "data",
        restore=archive.as_uri(),
        until=until,
        environment=CHEAP_RESTORE,
    ) as node:
        assert execute(node, "MGET", "snapshot", "log") == [history, history]
