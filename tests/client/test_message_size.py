"""Requests and replies that are larger than a message may be, by every way in."""


import pytest
import redis

import shmcache
from shmcache.errors import LimitExceeded
from tests.support.instance import running_instance
from tests.support.timing import assert_duration

SIZE = 1 << 20


@pytest.fixture(scope="module")
def instance():
    with running_instance(resp="127.0.0.1:0", message_size=SIZE, workers=2, memory="128MB") as found:
        yield found


@pytest.fixture(params=["shm", "tcp", "resp"])
def client(request, instance):
    if request.param == "resp":
        made = redis.Redis(port=instance.resp_port)
    else:
        made = shmcache.connect(instance.url if request.param == "shm" else instance.tcp)
    with made as found:
        yield found


def test_a_request_that_is_too_large_is_refused_at_once_by_the_options_name(client, instance):
    def refuse_and_continue():
        with pytest.raises((LimitExceeded, redis.ResponseError), match="--message-size"):
            client.set("k", bytes(SIZE))
        with redis.Redis(port=instance.resp_port) as other:
            assert all(other.set(f"other{number}", 1) for number in range(10))
        assert client.set("k", 1)

    assert_duration(refuse_and_continue, below_s=3)


def test_a_pipeline_of_smaller_ones_is_cut_to_fit(client):
    pipe = client.pipeline(transaction=False)
    for number in range(40):
        pipe.set(f"k{number}", bytes([number]) * 100_000).get(f"k{number}")
    assert pipe.execute() == [found for number in range(40) for found in (True, bytes([number]) * 100_000)]


@pytest.mark.slow
def test_replies_that_fill_more_than_one_message():
    """What is not answered in the first is asked for again, in its order, also where it has several keys."""
    with running_instance(resp="127.0.0.1:0", memory="64MB") as instance, redis.Redis(port=instance.resp_port) as client:
        large = bytes(16 << 20)
        client.set("large", large)
        pipe = client.pipeline(transaction=False)
        pipe.incr("count")
        for _ in range(17):
            pipe.get("large").mget("count", "nothing")
        pipe.incr("count")
        found = pipe.execute()
        assert (found[0], found[-1]) == (1, 2)
        assert all(one == large for one in found[1:-1:2]) and found[2:-1:2] == [[b"1", None]] * 17
