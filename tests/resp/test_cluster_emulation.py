"""Which clients get an answer to CLUSTER from a server without `--resp-cluster`."""

import pytest

from tests.cluster.handshakes import CLIENTS, Server
from tests.cluster.redis_port import RESP, Raw
from tests.support.instance import running_instance

DISABLED = "-ERR This instance has cluster support disabled"
PROBES = "CLUSTER NODES", "CLUSTER SLOTS", "CLUSTER SHARDS", "CLUSTER INFO", "CLUSTER KEYSLOT key"


@pytest.fixture(scope="module")
def port():
    with running_instance(workers=1, **RESP) as instance:
        yield instance.resp_port


@pytest.mark.parametrize(
    ("first", "is_refused"),
    [
        (["CLIENT SETINFO lib-name SE.Redis"], True),
        (["CLIENT SETINFO lib-name SE.Redis-aspnet-DC"], True),
        (["CLIENT SETINFO lib-name SE.Redis", "CLIENT SETINFO lib-name wrapper", "RESET"], True),
        (["CLIENT SETNAME web1(SE.Redis-v2.6.122.38350)"], True),
        (["HELLO 3 SETNAME web1(SE.Redis-v2.7.4)"], True),
        (["CLIENT SETINFO LIB-NAME rueidis"], True),
        (["CLIENT SETINFO LIB-NAME valkey"], True),
        (["CLIENT SETINFO LIB-NAME valkey-py"], False),
        (["CLIENT SETINFO LIB-NAME ioredis", "CLIENT SETNAME valkey"], False),
        ([], False),
    ],
)
def test_libraries_that_detect_the_mode_by_it_are_refused(port, first, is_refused):
    with Raw(port, *first) as wire:
        assert {wire.ask(probe) == DISABLED for probe in PROBES} == {is_refused}


@pytest.mark.parametrize("client", CLIENTS)
def test_the_handshakes_of_plain_clients(port, client):
    with Raw(port) as wire:
        Server("standalone", {port}, set()).replay(wire, client)


def test_the_option_refuses_every_client():
    with (
        running_instance(workers=1, resp_cluster_emulation=False, **RESP) as instance,
        Raw(instance.resp_port) as wire,
    ):
        assert {wire.ask(probe) for probe in PROBES} == {DISABLED}
