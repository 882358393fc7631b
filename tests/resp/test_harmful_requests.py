"""A read cannot build a reply without bound, and a request that kills its worker is not repeated for ever."""

import re
import threading
from pathlib import Path

import pytest
import redis

import shmcache.errors
from tests.support.instance import running_instance, wait_until

pytestmark = pytest.mark.slow
MB = 1 << 20


def peak_bytes(pid):
    return int(re.search(r"VmHWM:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())[1]) << 10


def test_reads_of_gigabytes_are_refused_while_their_reply_is_built():
    options = {"listen": "tcp://127.0.0.1:0", "resp": "127.0.0.1:0", "resp_output": "16MB"}
    with running_instance(workers=2, **options) as instance:
        client = redis.Redis(port=instance.resp_port)
        value = bytes(MB)
        client.mset({"string": value, "other": value})
        client.sadd("set", value)
        client.hset("hash", "field", value)
        client.zadd("zset", {value: 1})
        for command in [
            ("MGET", *["string"] * 2_000),
            ("HMGET", "hash", *["field"] * 2_000),
            ("SRANDMEMBER", "set", -2_000),
            ("HRANDFIELD", "hash", -2_000, "WITHVALUES"),
            ("ZRANDMEMBER", "zset", -2_000),
            ("EVAL", "return redis.call('SRANDMEMBER', KEYS[1], -2000)", 1, "set"),
        ]:
            with pytest.raises(redis.ResponseError, match="the reply is larger than"):
                client.execute_command(*command)
        assert peak_bytes(instance.child_pid("gateway")) < 200 * MB
        (endpoint,) = (one for one in instance.snapshot().router_endpoints if one.startswith("tcp:"))
        with shmcache.connect(endpoint, timeout=60) as remote:
            with pytest.raises(shmcache.errors.CommandFailed, match="the reply is larger than"):
                remote.mget(["string"] * 2_000)
            assert remote.mget(["string"] * 100) == [value] * 100
        assert max(map(peak_bytes, instance.child_pids())) < 1_100 * MB
        client.close()


@pytest.mark.parametrize("is_transaction", [False, True])
def test_a_read_that_kills_its_worker_is_tried_twice_and_others_succeed(is_transaction):
    cap = ["prlimit", f"--data={450 * MB}", "--core=0"]
    with running_instance(workers=1, resp="127.0.0.1:0", prefix=cap) as instance:
        client, stop, results = redis.Redis(port=instance.resp_port, retry=None), threading.Event(), []
        client.sadd("set", bytes(MB))
        client.rpush("list", *range(1_000))

        def read_on():
            with redis.Redis(port=instance.resp_port, retry=None) as other:
                while not stop.is_set():
                    results.extend(other.pipeline(False).lindex("list", 7).execute(raise_on_error=False))

        threads = [threading.Thread(target=read_on) for _ in range(4)]
        for thread in threads:
            thread.start()
        try:
            wait_until(lambda: results)
            generation = instance.snapshot().shards[0].generation
            with pytest.raises(redis.ResponseError, match=r"died repeatedly during .*SRANDMEMBER"):
                client.pipeline(is_transaction).srandmember("set", -500).execute()
            assert client.lindex("list", 7) == b"7"
        finally:
            stop.set()
            for thread in threads:
                thread.join()
            client.close()
        assert instance.snapshot().shards[0].generation == generation + 2
        assert {*results} == {b"7"}
        assert re.search("SRANDMEMBER.*workers die in it", instance.log())
