"""The release of a cluster's permit while the renewal thread waits for an answer."""

from types import SimpleNamespace
from typing import Any

import pytest

from shmcache.cache.drivers import run
from shmcache.cache.loading.leases import LOAD
from shmcache.cache.replica_sets.cluster_holds import PermitRenewal
from shmcache.errors import CommandFailed


@pytest.mark.parametrize(("answered_during", "withdrawals"), [("LEASE", 0), ("LEAVE", 1)])
def test_a_late_renewal_is_withdrawn_only_after_the_release_has_checked_the_permit(
    answered_during: str, withdrawals: int
) -> None:
    withdrawn: list[object] = []
    client = SimpleNamespace(_standalone=None, _route=SimpleNamespace(is_replicated=True))
    state: Any = SimpleNamespace(client=client, renewals=SimpleNamespace(withdraw=withdrawn.append))
    renewal = PermitRenewal(state, b"limit:a", b"holder", 1, None)

    async def call(command: str, *_: object, needed: bool) -> list[object]:
        if command == answered_during:
            renewal.note([[LOAD, 1]])
        return [None] if withdrawn else [LOAD, 1]

    driver: Any = SimpleNamespace(call=call)
    assert run(renewal.release(driver))
    assert len(withdrawn) == withdrawals


@pytest.mark.parametrize("is_renewed_first", [False, True])
def test_a_server_without_reclaim_gets_a_plain_renewal(is_renewed_first: bool) -> None:
    client = SimpleNamespace(_standalone=None, _route=SimpleNamespace(is_replicated=True))
    state: Any = SimpleNamespace(client=client)
    renewal, sent = PermitRenewal(state, b"limit:a", b"holder", 1, None, 77), []
    refusal = CommandFailed("ERR", "syntax error")

    async def call(*command: object, needed: bool) -> list[object]:
        sent.append(command[-2:])
        if "RECLAIM" in command:
            raise refusal
        return [LOAD, 77]

    assert not is_renewed_first or renewal.note([refusal])
    driver: Any = SimpleNamespace(call=call)
    assert run(renewal.release(driver))
    assert sent[not is_renewed_first :] == [("RENEW", 77), ("HOLDER", b"holder")]
