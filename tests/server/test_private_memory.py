"""`--memory` bounds the shared and the private memory of a server together."""

import pytest

from shmcache.cli.bench.memory import memory_types
from tests.support.tiers import scaled

FIXED_BYTES = 3 << 20
"""What two workers take for their first requests, whatever the limit."""


@pytest.mark.slow
def test_a_full_server_keeps_its_limit_while_each_type_replaces_the_one_before() -> None:
    """Strings come last: they need the memory that the orders of the collections had."""
    limit = scaled(32 << 20, 256 << 20)
    types = ["sets of numbers", "hashes with expiring fields", "sorted sets", "strings"]
    peaks = memory_types.peaks(limit, scaled(types, list(memory_types.TYPES)[::-1]), "allkeys-lru")
    assert all(0.95 * limit < peak < 1.05 * limit + FIXED_BYTES for peak in peaks.values()), peaks
