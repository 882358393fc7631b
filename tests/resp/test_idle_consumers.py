"""A clean-up of idle stream consumers spares those that poll without getting an entry."""

import time

import pytest
import redis

from tests.support.instance import running_instance

ATTEMPTS = {
    "read": "XREADGROUP GROUP g read STREAMS s >",
    "block": "XREADGROUP GROUP g block BLOCK 1 STREAMS s >",
    "several": "XREADGROUP GROUP g several BLOCK 1 STREAMS s t u > > >",
    "history": "XREADGROUP GROUP g history STREAMS s 0",
    "claim": "XCLAIM s g claim 0 1-1",
    "autoclaim": "XAUTOCLAIM s g autoclaim 0 0",
}


@pytest.mark.slow
def test_an_empty_attempt_creates_its_consumer_and_then_resets_its_idle_time_without_a_write():
    with (
        running_instance(workers=2, resp="127.0.0.1:0") as instance,
        redis.Redis(port=instance.resp_port, decode_responses=True) as client,
    ):

        def poll():
            for line in ATTEMPTS.values():
                client.execute_command(*line.split())

        def idle_at_most_since(start):
            consumers = client.xinfo_consumers("s", "g")
            return {one["name"] for one in consumers if one["idle"] <= (time.time() - start) * 1000 + 2}

        for stream in "stu":
            client.xgroup_create(stream, "g", "$", mkstream=True)
        client.xgroup_createconsumer("s", "g", "gone")
        client.config_set("notify-keyspace-events", "Et")
        with client.pubsub() as events:
            events.subscribe("__keyevent@0__:xgroup-createconsumer")
            assert events.get_message(timeout=30)["type"] == "subscribe"
            poll()
            assert events.get_message(timeout=30)["data"] in {*"stu"}
        time.sleep(0.5)
        start, writes = time.time(), client.info("persistence")["rdb_changes_since_last_save"]
        poll()
        assert idle_at_most_since(start) == {*ATTEMPTS}
        assert client.info("persistence")["rdb_changes_since_last_save"] == writes
        time.sleep(0.5)
        start = time.time()
        for shard in range(2):
            instance.wait_healed(shard, instance.kill_worker(shard))
        assert idle_at_most_since(start) == {*ATTEMPTS, "gone"}
