"""The seed of a test run. Tests derive their random choices from it, so that a run can be repeated."""

import os

SEED_VARIABLE = "TESTS_SEED"
DEFAULT_SEED = 1


def run_seed() -> int:
    """The same in all pytest processes, and in the programs that tests start."""
    return int(os.environ.get(SEED_VARIABLE) or DEFAULT_SEED)
