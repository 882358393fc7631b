"""Hypothesis settings under which examples depend on the run's seed, and not on the machine's speed."""

import pytest
from hypothesis import HealthCheck, core, settings

from tests.support.seeds import run_seed


def load_hypothesis_profile(config: pytest.Config) -> None:
    """Call it before test modules are imported: their `settings` inherit from the current profile."""
    settings.register_profile(
        "tests", deadline=None, database=None, derandomize=False, suppress_health_check=[HealthCheck.too_slow]
    )
    settings.load_profile("tests")
    # `--hypothesis-seed` sets the same variable, and takes precedence.
    if core.global_force_seed is None:
        core.global_force_seed = run_seed()
    # Tests with `derandomize=True` keep their own fixed examples.
    config.addinivalue_line("filterwarnings", "ignore:The --hypothesis-seed.* option has no effect")
    # Hypothesis cannot see its own reference, which `gc.freeze` hides.
    config.addinivalue_line("filterwarnings", "ignore:It looks like `register_random` was passed an object")
