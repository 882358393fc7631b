"""Libraries that keep whole messages as members of sorted sets."""

import asyncio
import json
import os

import pytest
import redis
from channels_redis.core import RedisChannelLayer

from tests.support.instance import running_instance


@pytest.fixture(scope="module")
def port():
    with running_instance(workers=2, memory="512MB", script_time="60s", resp="127.0.0.1:0") as instance:
        yield instance.resp_port


def test_django_channels_sends_a_megabyte(port):
    message = {"type": "file", "data": os.urandom(1 << 20)}

    async def exchange():
        layer = RedisChannelLayer(hosts=[("127.0.0.1", port)])
        try:
            channel = await layer.new_channel()
            await layer.send(channel, message)
            await layer.group_add("group", channel)
            await layer.group_send("group", message)
            return [await layer.receive(channel) == message for _ in range(2)]
        finally:
            await layer.flush()

    assert asyncio.run(exchange()) == [True, True]


def test_a_script_moves_a_large_job_from_a_list_to_a_sorted_set(port):
    """Laravel reserves a job this way. If ZADD fails, the job is gone."""
    reserve = """
        local job = cjson.decode(redis.call('LPOP', KEYS[1]))
        job.attempts = 1
        return redis.call('ZADD', KEYS[2], 90, cjson.encode(job))
    """
    with redis.Redis(port=port, socket_timeout=60) as client:
        client.rpush("queue", json.dumps({"data": "x" * 70_000}))
        assert client.eval(reserve, 2, "queue", "reserved") == 1
        [job] = client.zrangebyscore("reserved", 0, 90)
        assert json.loads(job) == {"data": "x" * 70_000, "attempts": 1}
        assert client.zrem("reserved", job) == 1


@pytest.mark.slow
def test_a_script_has_memory_for_its_arguments_and_replies(port):
    """Laravel moves all due jobs in one script, so a backlog over the limit would never move."""
    add = "for n, job in ipairs(ARGV) do redis.call('ZADD', KEYS[1], n, job) end"
    migrate = """
        local due = redis.call('ZRANGE', KEYS[1], 0, -1)
        redis.call('RPUSH', KEYS[2], unpack(due))
        return due
    """
    jobs = [os.urandom(100_000) for _ in range(700)]
    with redis.Redis(port=port, socket_timeout=120) as client:
        client.eval(add, 1, "{a}delayed", *jobs)
        is_equal = client.eval(migrate, 2, "{a}delayed", "{b}ready") == jobs
        assert (is_equal, client.llen("{b}ready")) == (True, 700)
