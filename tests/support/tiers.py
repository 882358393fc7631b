"""Sizes that depend on the run: small by default, large with `--long`."""

import os

LONG_VARIABLE = "TESTS_LONG"
"""`--long` sets it, so that module-level constants and the programs that tests start can use `scaled`."""


def scaled[T](usual: T, long: T) -> T:
    """The number of rounds, the size or the list of cases for this run."""
    return long if os.environ.get(LONG_VARIABLE) else usual
