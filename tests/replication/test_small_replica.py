"""A replica that has no room for one part of a transaction applies none of it."""

import pytest

import shmcache
from tests.replication.pairs import pair, status
from tests.support.instance import wait_until
from tests.support.owners import root_or_skip
from tests.support.programs import program_or_skip

WRITE = """
redis.call('SET', KEYS[1], 'new')
for number = 1, 150 do redis.call('SETRANGE', '{' .. KEYS[2] .. '}' .. number, 1e6, 'x') end
redis.call('SET', KEYS[2], 'new')
"""


@pytest.mark.slow
def test_a_part_that_does_not_fit_keeps_the_others_out():
    large = {"workers": 2, "memory": "600MB", "script_time": 60_000}
    with (
        pair(large, {"workers": 2, "memory": "16MB"}) as (one, two),
        shmcache.connect(one.url, timeout=60) as writer,
        shmcache.connect(two.url, timeout=60) as reader,
    ):
        # The keys are in different shards.
        writer.with_options(ack=1, ack_timeout=30).mset({"bar": "old", "foo": "old"})
        writer.eval(WRITE, 2, "bar", "foo")
        wait_until(lambda: "cannot apply" in status(two)["links"][0]["last_error"], 60, "the link fails")
        assert reader.mget("bar", "foo") == [b"old", b"old"]


@pytest.mark.slow
def test_the_same_holds_on_a_full_dev_shm():
    root_or_skip("mount namespaces")
    large = {"workers": 2, "memory": "600MB", "script_time": 60_000}
    with (
        pair(large, {"workers": 2, "memory": "64MB", "log_size": "1MB"}) as (one, two),
        shmcache.connect(one.url, timeout=60) as writer,
    ):
        address = two.tcp
        two.stop()
        mount = 'mount -t tmpfs -o size=100m none /dev/shm && exec "$@"'
        two.prefix = [program_or_skip("unshare"), "--mount", "sh", "-c", mount, "sh"]
        with two.launch(**two.options) as server, shmcache.connect(address, timeout=60) as reader:
            try:
                server.stdout.readline()
                writer.with_options(ack=1, ack_timeout=30).mset({"bar": "old", "foo": "old"})
                writer.eval(WRITE, 2, "bar", "foo")
                wait_until(lambda: "cannot apply" in two.log(), 60, "the link fails")
                assert reader.mget("bar", "foo") == [b"old", b"old"]
            finally:
                server.terminate()
