"""A load balancer gives one address to a primary and a forwarding replica."""

import pytest

import shmcache
from cli.replication import relay_call
from shmcache.errors import OutcomeUnknown
from tests.client.faults.proxy import REQUEST_BYTES_MIN, Fault, Proxy
from tests.replication.pairs import pair, wait_caught_up
from tests.replication.test_forwarding import wait_forwarding


@pytest.mark.slow
@pytest.mark.parametrize("has_switched", [False, True])
def test_a_write_is_not_repeated_at_another_node(has_switched):
    job = "j" * REQUEST_BYTES_MIN
    with pair(*[{"forward_writes": True}] * 2) as (primary, replica), shmcache.connect(primary.url) as local:
        local.zadd("jobs", {job: 1})
        local.set(job, "value")
        wait_caught_up(replica)
        proxy = Proxy(primary.tcp)
        nodes = [proxy.target, ("127.0.0.1", int(replica.tcp.rpartition(":")[2]))]
        try:
            with shmcache.connect(f"{proxy.url}?direct=true", timeout=30) as client:
                assert client.zcard("jobs") == 1
                if has_switched:
                    relay_call(primary.name, "switchover", {"to": replica.tcp}, 30)
                    wait_forwarding(primary)
                proxy.target = nodes[1]
                proxy.inject(Fault("before reply", "reset"))
                with pytest.raises(OutcomeUnknown, match="another node"):
                    client.zrem("jobs", job)
                assert client.get(job) == b"value"
                proxy.target = nodes[0]
                proxy.inject(Fault("before reply", "reset"))
                assert client.get(job) == b"value"
        finally:
            proxy.close()
        assert len(proxy.injected) == 2 and local.zcard("jobs") == 0
