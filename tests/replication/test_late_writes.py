"""A forwarded write that is held up on its way is not executed after its client has given up: deadlines by the primary's clock."""

import time

import pytest

import shmcache
from tests.support.hosts import hosts
from tests.support.instance import wait_until


def sets(client: shmcache.Client, key: str, value: str) -> bool:
    try:
        return bool(client.set(key, value))
    except shmcache.ShmcacheError:
        return False


@pytest.mark.slow
def test_a_write_that_comes_through_when_the_partition_ends_is_not_executed() -> None:
    """It lay in the buffers of the connection meanwhile; its client has given up."""
    with hosts(2) as made:
        first, second = made
        wide = {"listen": "tcp://0.0.0.0:7400", "relay_listen": "tcp://0.0.0.0:7410"}
        with first.running_instance(**wide) as one, second.running_instance(replica_of=f"tcp://{first.address}:7400", forward_writes=True) as two:
            with shmcache.connect(two.url, timeout=1.0) as client, shmcache.connect(one.url) as at_primary:
                wait_until(lambda: sets(client, "k", "before"), 10, "writes are forwarded")
                made.wire().partition("both")
                with pytest.raises(shmcache.ShmcacheError):
                    client.set("k", "late")
                made.heal()
                # By the same connection, behind the late one.
                wait_until(lambda: sets(client, "after", "1"), 20, "writes are forwarded again")
                time.sleep(0.5)
                assert at_primary.get("after") == b"1"
                assert at_primary.get("k") == b"before"
