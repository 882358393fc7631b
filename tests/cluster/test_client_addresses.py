"""A client with several addresses, or with one of a cluster node, finds the primary."""

import asyncio
import socket

import pytest

import shmcache
import shmcache.aio
from shmcache.cli.common.connection import parse_target
from shmcache.client.routing.url import parse
from shmcache.errors import ConfigError, Unavailable
from tests.support.instance import free_port, running_instance, wait_until
from tests.support.replica_set import replica_set


@pytest.fixture(scope="module")
def nodes(etcd):
    with replica_set(etcd, workers=(2, 1), failover_after="10s") as found:
        yield found


@pytest.fixture
def useless():
    """Addresses that accept and stay silent, refuse, and do not resolve."""
    with socket.create_server(("127.0.0.1", 0)) as frozen:
        yield [f"tcp://127.0.0.1:{frozen.getsockname()[1]}", f"tcp://127.0.0.1:{free_port()}", "tcp://a..b:1"]


def node_of(client):
    return client._route.nodes.current[0].address


@pytest.mark.parametrize(
    "url",
    [
        "tcp://h1:1,[::1]:2,h3:3?curve=off",
        "tcp://h1:1, tcp://[::1]:2,tcp://h3:3/?curve=off",
        "tcp://h1:1?curve=off,tcp://[::1]:2,h3:3,h1:1",
        ["tcp://h1:1,[::1]:2", "tcp://h3:3?curve=off"],
    ],
)
def test_the_forms_of_several_addresses_mean_the_same(url):
    routers = ["tcp://h1:1", "tcp://[::1]:2", "tcp://h3:3"]
    assert list(parse(url).routers.items()) == [(router, {"curve": "off"}) for router in routers]


def test_each_address_may_have_its_own_server_key():
    found = parse(["tcp://a:1?server_key=A&client_key=mine", "tcp://b:1?server_key=B", "tcp://c:1"]).routers
    assert [(own["server_key"], own["client_key"]) for own in found.values()] == [
        ("A", "mine"),
        ("B", "mine"),
        ("A", "mine"),
    ]


@pytest.mark.parametrize(
    ("url", "cause"),
    [
        ("tcp://a:1,b", "HOST:PORT"),
        ("tcp://a:1,", "HOST:PORT"),
        ("tcp://a,b:1", "HOST:PORT"),
        ("tcp://a:1,b c:1", "HOST:PORT"),
        (["tcp://a:1", "b:2"], "tcp://b:2"),
        ("tcp://a:1,shm://b", "shm://NAME stands alone"),
        (["tcp://a:1", "redis://b:2"], "Redis port"),
        (["tcp://a:1?curve=on", "tcp://b:1?curve=off"], "curve must be the same"),
        ("tcp://a:1,b:1?direct=true", "single address"),
        ("tcp://a:1?direct=maybe", "true or false"),
        ("tcp://127.0.0.1:1,elsewhere:1", "needs CURVE keys"),
        ([f"tcp://a:{port}" for port in range(1, 40)], "at most"),
        ([], "non-empty list"),
        ([7], "list of strings"),
    ],
)
def test_a_wrong_list_is_refused_with_its_cause(url, cause):
    with pytest.raises(ConfigError, match=cause):
        shmcache.Client(url)


@pytest.mark.slow
def test_dead_frozen_and_unresolvable_addresses_are_passed_over(nodes, useless, monkeypatch):
    _, standby = nodes.settle()
    urls = [*useless, f"{standby.tcp}?curve=off"]
    monkeypatch.setenv("SHMCACHE_URL", ",".join(urls))
    with shmcache.connect(timeout=30) as client:
        assert client.incr("passed") == 1

    async def count():
        async with shmcache.aio.connect(urls, timeout=30) as client:
            return await client.incr("passed")

    assert asyncio.run(count()) == 2
    assert parse_target(",".join(urls)).endpoint == standby.tcp


@pytest.mark.slow
def test_one_address_leads_to_the_primary_unless_it_is_direct(nodes):
    primary, standby = nodes.settle()
    with shmcache.connect(standby.tcp, timeout=30) as client:
        # A busy primary may answer too late for the first choice.
        wait_until(
            lambda: client._drive(client._route.find(client._deadline(30))) or node_of(client) == primary.tcp
        )
    with shmcache.connect(f"{standby.tcp}?direct=true", timeout=30) as client:
        assert client.incr("direct") == 1
        assert client.get("direct") == b"1"
        assert node_of(client) == standby.tcp


def test_the_error_lists_the_addresses_if_none_answers(useless):
    with pytest.raises(Unavailable, match="no primary") as caught:
        shmcache.connect(useless, timeout=0.2, curve="off")
    assert all(f"{address}: no answer" in str(caught.value) for address in useless)


def test_instances_outside_a_cluster_cannot_share_a_url():
    with running_instance() as alone, pytest.raises(ConfigError, match="is not a cluster node"):
        shmcache.connect([alone.tcp, alone.tcp.replace("127.0.0.1", "localhost")], timeout=30)
