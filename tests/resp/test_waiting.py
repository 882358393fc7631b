"""A worker that is busy for longer than a lost one is waited for: everybody gets the replies in the end, as from Redis."""

import threading
import time

import pytest
import redis

from shmcache.limits import RESP_TIMEOUT_S
from tests.support.instance import running_instance, wait_until

WORK = "for _ = 1, tonumber(ARGV[1]) do redis.call('EXISTS', KEYS[1]) end return redis.call('INCR', KEYS[1])"


@pytest.fixture(scope="module")
def instance():
    with running_instance(workers=1, resp="127.0.0.1:0", script_time="60000") as found:
        yield found


def rounds(client: redis.Redis, seconds: float) -> int:
    """How many of the script's rounds take so long here, if nobody disturbs them."""
    took = []
    for _ in range(5):
        begun = time.monotonic()
        client.eval(WORK, 1, "measured", 100_000)
        took.append(time.monotonic() - begun)
    return int(100_000 * seconds / min(took))


@pytest.mark.slow
@pytest.mark.alone
def test_a_message_that_takes_longer_than_a_lost_worker_is_waited_for(instance):
    """A write that cannot be repeated, and others' commands behind it."""
    with redis.Redis(port=instance.resp_port) as client, redis.Redis(port=instance.resp_port) as other:
        client.config_set("busy-reply-threshold", 0)
        results, count, took = [], rounds(client, 1.5 * RESP_TIMEOUT_S), 0.0
        # Again with more work if the machine has become faster since it was measured.
        while took <= RESP_TIMEOUT_S:
            results.clear()
            client.delete("n", "m")
            threads = [
                threading.Thread(target=lambda count=count: results.append(client.eval(WORK, 1, "n", count))),
                threading.Thread(target=lambda: results.append([other.incr("m"), other.config_get("maxmemory-samples")])),
            ]
            begun = time.monotonic()
            threads[0].start()
            time.sleep(0.2)
            threads[1].start()
            for thread in threads:
                thread.join()
            assert results == [1, [1, {"maxmemory-samples": "10"}]]
            took = time.monotonic() - begun
            count = int(count * 1.5 * RESP_TIMEOUT_S / took)


@pytest.mark.slow
def test_many_short_scripts_are_no_long_one(instance):
    with redis.Redis(port=instance.resp_port) as client, redis.Redis(port=instance.resp_port) as other:
        client.config_set("busy-reply-threshold", 10)
        pipe, count = client.pipeline(transaction=False), rounds(client, 0.002)
        for _ in range(300):
            pipe.eval(WORK, 1, "short", count)
        results = []
        thread = threading.Thread(target=lambda: results.extend(pipe.execute()))
        thread.start()
        wait_until(lambda: other.get("short") is not None, 5, "they run")
        while thread.is_alive():
            other.incr("beside")
        thread.join()
        assert results == list(range(1, 301))
