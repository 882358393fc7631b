"""Runs the rounds of consecutive seeds, each seed on a new cluster, and collects the findings."""

import os
import subprocess
import sys
import tempfile
import threading
from pathlib import Path

from tests.cluster.rounds.plans import chosen
from tests.cluster.rounds.sandbox import sandboxed

ROUND_S_MAX = 600
_SEEDS_MAX = 100_000
_ROOT = Path(__file__).resolve().parents[3]


def run_seed(seed, numbers, directory):
    """These rounds of the seed, up to a finding. Returns how many have passed, and the finding or None."""
    logs, count = directory / f"seed-{seed}-from-{numbers[0]}", len(numbers)
    command = sandboxed(
        sys.executable, "-m", "tests.cluster.rounds.rounds", *map(str, (logs, seed, *numbers))
    )
    lines = []
    with (
        tempfile.TemporaryDirectory(prefix="shmc-") as scratch,
        subprocess.Popen(
            command,
            cwd=_ROOT,
            env=os.environ | {"TMPDIR": scratch},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        ) as process,
    ):
        watchdog = threading.Timer(count * ROUND_S_MAX, process.kill)
        watchdog.start()
        try:
            for line in process.stdout:
                lines.append(line)
                print(line, end="", flush=True)
        finally:
            watchdog.cancel()
            process.kill()
    passed = [line for line in lines if line.startswith("passed ")]
    if len(passed) == count:
        return count, None
    story = "".join(line for line in lines if line not in passed)
    return len(
        passed
    ), f"{story}seed {seed} has ended in round {numbers[len(passed)]}; the nodes' logs are in {logs}"


def run(first_seed, count, directory, words=()):
    """`count` rounds that have these words, from this seed on. A new cluster follows each finding."""
    findings = []
    for seed in range(first_seed, first_seed + _SEEDS_MAX):
        numbers = chosen(seed, words)[:count]
        count -= len(numbers)
        while numbers:
            passed, finding = run_seed(seed, numbers, directory)
            findings += [finding] * (finding is not None)
            numbers = numbers[passed + 1 :]
        if not count:
            return findings
    raise ValueError(f"too few rounds have the words {words}")
