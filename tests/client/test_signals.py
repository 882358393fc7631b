"""An exception that a signal handler raises reaches the caller, in whichever call the signal arrives."""

import json
import subprocess
import sys

import pytest

import shmcache
from tests.support.instance import running_instance

PROGRAM = """
import dataclasses, datetime, functools, itertools, json, random, signal, sys, time, traceback
import shmcache

class Stop(Exception):
    pass

class Point:
    def __reduce__(self):
        return make_point, ()

def make_point():
    return Point()

url, rounds = sys.argv[1], int(sys.argv[2])
cache = shmcache.Cache(url, timeout=30, when_down="raise", pickle=[bytes(32)])
client, keys = cache.client, [f"key{number}" for number in range(10)]
memoized = cache.memoize(60, key="memoized")(make_point)

@dataclasses.dataclass
class Box:
    sides: list

@cache.memoize(60)
def area(box):
    return box.sides[0] * box.sides[1]

cache.set_many({"pickled": Point(), "dates": [datetime.date(2020, 1, 1)] * 5})
client.rpush("list", 1, 2, 3)
client.publish("channel", 1)

def pipeline(transaction):
    commands = client.pipeline(transaction)
    for key in keys:
        commands.set(key, 1)
    commands.execute()

CALLS = {
    "set": lambda: client.set("k", 1.5),
    "set of 100 KB": lambda: client.set("large", bytes(100_000)),
    "get": lambda: client.get(7),
    "lrange": lambda: client.lrange("list", 0, 2),
    "with_options": lambda: client.with_options(ack=0),
    "pipeline": lambda: pipeline(False),
    "transaction": lambda: pipeline(True),
    "publish": lambda: client.publish("channel", 1),
    "Cache.set": lambda: cache.set("k", 1),
    "Cache.set of a pickle": lambda: cache.set("pickled", Point()),
    "Cache.get of a pickle": lambda: cache.get("pickled"),
    "Cache.get of dates": lambda: cache.get("dates"),
    "memoize": memoized,
    "memoize of an object": lambda: area(Box([1, 2])),
}
raised = []

def handler(kind, *_):
    raised.append(kind)
    raise kind

def repeat(call):
    # In a function of its own, because in Python 3.14 a `try` does not cover this loop's jump back.
    for count in itertools.count(1):
        if raised:
            break
        call()
        if count % 1000 == 0:
            # Python may overlook a pending signal until the GIL is released.
            time.sleep(0)

random.seed(1)
lost = {}
for name, call in CALLS.items():
    call()
    for kind in (KeyboardInterrupt, SystemExit, Stop, TimeoutError) * rounds:
        raised.clear()
        signal.signal(signal.SIGALRM, functools.partial(handler, kind))
        label = f"{name}: {kind.__name__}"
        try:
            try:
                signal.setitimer(signal.ITIMER_REAL, random.uniform(0.00002, 0.0004))
                repeat(call)
            finally:
                signal.setitimer(signal.ITIMER_REAL, 0)
        except kind:
            continue
        except Exception as error:
            traceback.print_exc()
            label += f" became {type(error).__name__}"
        lost[label] = lost.get(label, 0) + 1
print(json.dumps(lost))
"""


@pytest.fixture(scope="module")
def instance():
    with running_instance(workers=2, channels=True) as found:
        yield found


@pytest.mark.slow_after_first
@pytest.mark.parametrize("rounds", [10, pytest.param(300, marks=pytest.mark.long)])
@pytest.mark.parametrize("way", ["url", "tcp"])
def test_no_signal_is_lost(instance, way, rounds):
    command = [sys.executable, "-c", PROGRAM, getattr(instance, way), str(rounds)]
    assert json.loads(subprocess.check_output(command)) == {}


@pytest.mark.parametrize("way", ["url", "memory"])
def test_a_failed_call_leaves_no_steps_to_the_garbage_collector(instance, way):
    """Their clean-up would run in a later call, where Python ignores the exception of a signal handler."""

    def steps():
        yield "not a step"

    with shmcache.connect(instance.url if way == "url" else "memory://") as client:
        running = steps()
        with pytest.raises(AttributeError):
            client._drive(running)
        assert running.gi_frame is None
