"""Loaders, waiters and workers are killed at random while a source counts its loads (`stampede.py`)."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

LONG_S = float(os.environ.get("CHAOS_S", 600))


def stampede(instance, processes, seconds):
    command = [sys.executable, "-m", "tests.cache.stampede", instance.name, instance.tcp, str(processes), str(seconds)]
    counts = json.loads(subprocess.check_output(command, cwd=Path(__file__).parents[2]))
    print(counts)
    assert counts["outdated"] == counts["errors"] == counts["long waits"] == 0
    assert counts["deletions"] / 4 < counts["loads"] <= counts["allowed loads"]
    assert counts["waits"] > counts["loads"]


@pytest.mark.slow
def test_kills(instance):
    stampede(instance, 16, 3)


@pytest.mark.slow
@pytest.mark.timeout(LONG_S + 300)
def test_kills_for_long(instance):
    stampede(instance, 1000, LONG_S)
