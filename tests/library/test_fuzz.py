"""Neither bad bytes nor a corrupt region crash the calling program."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.library.fuzz import SET_UP
from tests.support.instance import running_instance
from tests.support.library import LocalWire
from tests.support.signals import stopped
from tests.support.tiers import scaled


@pytest.mark.slow
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("mode", ["bad_calls", "corrupt_regions"])
def test_the_library_survives(mode):
    seed, rounds = os.environ.get("FUZZ_SEED", "1"), scaled(400, 10_000)
    with (
        running_instance(workers=2, resp="127.0.0.1:0", memory="64MB", worker_timeout=0) as own,
        LocalWire(own.resp_port, *SET_UP),
    ):
        command = [
            sys.executable,
            "-m",
            "tests.library.fuzz",
            mode,
            str(own.resp_port),
            own.name,
            seed,
            str(rounds),
        ]
        # Workers trust their own regions.
        with stopped(*own.pids_of("worker")):
            done = subprocess.run(command, cwd=Path(__file__).parents[2], capture_output=True, text=True)
    assert (done.returncode, done.stderr) == (0, "")
    local, sent = map(int, done.stdout.split())
    assert local > 10 * rounds and sent > rounds
