"""Real timeouts of each kind count as timeouts, and other failures do not."""

import asyncio
import queue
import socket
import subprocess
import threading
import time

import pytest
import redis
import zmq

import shmcache
from tests.support.instance import instance_folder, running_instance, wait_until
from tests.support.signals import stopped
from tests.support.timeouts import has_only_timeouts
from tests.support.timing import assert_duration


def error_of(call, *arguments, **options):
    with pytest.raises((Exception, pytest.fail.Exception)) as caught:
        call(*arguments, **options)
    return caught.value


def time_out():
    wait_until(lambda: False, 0)


def await_event():
    event = threading.Event()
    assert event.wait(0)


def pass_deadline(until=0):
    assert time.monotonic() < until, "no answer"


def take_too_long(began=0):
    assert time.monotonic() - began < 0.5 * 2


def compare_with_duration(began=0, found=None):
    assert time.monotonic() - began < 1e99 and found


def receive():
    with zmq.Context() as context, context.socket(zmq.PULL) as silent:
        silent.rcvtimeo = 1
        silent.recv()


def compare(found="timed out within 1 s"):
    assert found == "a value"


def with_clean_up(body, clean_up):
    try:
        body()
    finally:
        clean_up()


def panic_and_time_out():
    with instance_folder() as instance:
        (instance.folder / "log").write_text("panicked at owner.rs\noverflow")
        time_out()


def raise_group(*calls):
    raise ExceptionGroup("several", [error_of(call) for call in calls])


TIMEOUTS = {
    "wait_until": time_out,
    "event": await_event,
    "deadline": pass_deadline,
    "upper bound": take_too_long,
    "zmq": receive,
    "duration": lambda: assert_duration(int, below_s=0),
    "queue": lambda: queue.Queue().get(timeout=0),
    "barrier": lambda: threading.Barrier(2).wait(0),
    "asyncio": lambda: asyncio.run(asyncio.wait_for(asyncio.Event().wait(), 0.001)),
    "subprocess": lambda: subprocess.run(["sleep", "60"], timeout=0.001),
    "twice": lambda: with_clean_up(time_out, time_out),
    "group": lambda: raise_group(time_out, await_event),
}
OTHERS = {
    "comparison": compare,
    "comparison with a bound": compare_with_duration,
    "fail": lambda: pytest.fail("Timeout expected"),
    "too fast": lambda: assert_duration(int, at_least_s=600, below_s=601),
    "comparison first": lambda: with_clean_up(compare, time_out),
    "comparison last": lambda: with_clean_up(time_out, compare),
    "exception first": lambda: with_clean_up({}.popitem, time_out),
    "panic": panic_and_time_out,
    "group": lambda: raise_group(time_out, compare),
}


@pytest.mark.parametrize("kind", TIMEOUTS)
def test_timeouts(kind):
    assert has_only_timeouts(error_of(TIMEOUTS[kind]))


@pytest.mark.parametrize("kind", OTHERS)
def test_other_failures(kind):
    assert not has_only_timeouts(error_of(OTHERS[kind]))


def test_clients_of_a_silent_port():
    with socket.create_server(("127.0.0.1", 0)) as silent:
        address = f"127.0.0.1:{silent.getsockname()[1]}"
        with redis.from_url(f"redis://{address}", socket_timeout=0.01) as client:
            assert has_only_timeouts(error_of(client.ping))
        with shmcache.Client(f"tcp://{address}", timeout=0.05) as client:
            assert has_only_timeouts(error_of(client.ping))


def test_clients_of_a_stopped_worker():
    with running_instance() as instance:
        for url in (instance.url, instance.tcp):
            with shmcache.connect(url, timeout=60) as client:
                client.set("key", "text")
                assert not has_only_timeouts(error_of(client.incr, "key"))
                with stopped(instance.worker_pid()):
                    assert has_only_timeouts(error_of(client.set, "key", "text", timeout=0.05))
                    assert has_only_timeouts(error_of(client.incr, "count", timeout=0.05))
