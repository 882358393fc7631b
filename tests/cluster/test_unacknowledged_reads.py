"""A replica's own replies wait for no acknowledgement, whatever `--ack` says."""

import pytest
import redis

import shmcache
from tests.replication.pairs import pair
from tests.support.replica_set import SETTLE_S, replica_set

pytestmark = pytest.mark.slow
OPTIONS = {"ack": "1", "resp": "127.0.0.1:0"}
GET_BOTH = "return {redis.call('GET', KEYS[1]), redis.call('GET', KEYS[2])}"


def check_reads(primary, replica):
    with shmcache.connect(primary.url, ack=1, ack_timeout=SETTLE_S, timeout=SETTLE_S) as client:
        client.mset({"a": 1, "b": 2})
    with redis.Redis(port=replica.resp_port) as client:
        assert client.eval(GET_BOTH, 2, "a", "b") == [b"1", b"2"]
        assert client.evalsha(client.script_load(GET_BOTH), 2, "a", "a") == [b"1", b"1"]
        assert client.function_list() == []
        assert client.pipeline(transaction=True).get("a").get("b").execute() == [b"1", b"2"]
        refusal, value = client.pipeline(transaction=False).set("a", 3).get("a").execute(raise_on_error=False)
        assert (type(refusal), value) == (redis.ReadOnlyError, b"1")


def test_at_a_replica_in_a_cluster(etcd):
    with replica_set(etcd, (1, 2), failover_after="3s", **OPTIONS) as nodes:
        check_reads(*nodes.settle())


def test_at_a_replica_with_its_primarys_options():
    with pair(OPTIONS, OPTIONS | {"workers": 2}) as (one, two):
        check_reads(one, two)
