"""Loaders, waiters and workers are killed at random while a source counts its loads (`stampede.py`)."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.tiers import scaled

SECONDS = float(os.environ.get("CHAOS_S", scaled(3, 600)))


def stampede(instance, processes, seconds):
    command = [sys.executable, "-m", "tests.cache.stampede", instance.name, instance.tcp, str(processes), str(seconds)]
    counts = json.loads(subprocess.check_output(command, cwd=Path(__file__).parents[2]))
    print(counts)
    assert counts["outdated"] == counts["errors"] == counts["long waits"] == 0
    assert counts["deletions"] / 4 < counts["loads"] <= counts["allowed loads"]
    assert counts["waits"] > counts["loads"]


@pytest.mark.slow
@pytest.mark.timeout(SECONDS + 300)
@pytest.mark.needs_server
@pytest.mark.alone
def test_kills(instance):
    stampede(instance, scaled(16, 1000), SECONDS)
