"""The release of a cluster's permit while the renewal thread waits for an answer."""

from types import SimpleNamespace
from typing import Any

import pytest

from shmcache.cache.drivers import run
from shmcache.cache.loading.leases import LOAD
from shmcache.cache.replica_sets.cluster_holds import PermitRenewal


@pytest.mark.parametrize(
    ("answered_during", "token", "withdrawals"), [("LEASE", 1, 0), ("LEAVE", 1, 0), ("LEAVE", 2, 1)]
)
def test_a_late_renewal_is_withdrawn_only_after_the_release_has_checked_the_permit(
    answered_during: str, token: int, withdrawals: int
) -> None:
    """A renewal with the old token came before the release, whose LEAVE a second one could overtake."""
    withdrawn: list[object] = []
    client = SimpleNamespace(_standalone=None, _route=SimpleNamespace(is_replicated=True))
    state: Any = SimpleNamespace(client=client, renewals=SimpleNamespace(withdraw=withdrawn.append))
    renewal = PermitRenewal(state, b"limit:a", b"holder", 1, None, 7, 0)

    async def call(command: str, *_: object) -> list[object]:
        if command == answered_during:
            renewal.note([[LOAD, token]])
        return [None] if withdrawn else [LOAD, 1]

    driver: Any = SimpleNamespace(call=call, client=client)
    assert run(renewal.release(driver))
    assert len(withdrawn) == withdrawals
