"""A program that interrupts its calls with a raising signal handler, and checks what other threads then see.

Arguments: the address, the number of exceptions and the seed. It prints how many exceptions each call got.
A hang ends it with the stacks of all threads.
"""

import collections
import contextlib
import faulthandler
import itertools
import json
import random
import signal
import socket
import sys
import threading
import time
import warnings

import shmcache
from shmcache.errors import LoadFailed, ShmcacheError

PATIENCE_S = 60
"""Far less than the TTL of a lock or lease that an interrupted call might leave behind."""
LONG_S = 600
BATCH = 500


class Stop(Exception):
    pass


url, total, seed = sys.argv[1], int(sys.argv[2]), int(sys.argv[3])
cache = shmcache.Cache(url, near=100 if url.startswith("tcp") else 0, timeout=PATIENCE_S)
rival = shmcache.Cache(url, timeout=PATIENCE_S)
silent = socket.socket()
silent.bind(("127.0.0.1", 0))
down = shmcache.Cache(f"tcp://127.0.0.1:{silent.getsockname()[1]}", timeout=0.01)
subscriber = cache.client.pubsub(ignore_subscribe_messages=True)
subscriber.subscribe("channel")
shared = cache.semaphore("shared", 2, ttl=LONG_S)
numbers, raised, failures = itertools.count(), [], []
inside = set()
"""The holders of the lock "contended"."""


def hold(guard):
    with guard:
        pass


def contend(own):
    with own.lock("contended", LONG_S):
        try:
            inside.add(own)
            own.get("hot")
            if len(inside) > 1:
                failures.append("the lock has two holders")
        finally:
            inside.discard(own)


def load():
    cache.delete("loaded")
    assert cache.get_or_compute("loaded", lambda: 1, 60, load_timeout=LONG_S) == 1


def load_many():
    cache.delete_many(["a", "b"])
    assert cache.get_or_compute_many(["a", "b"], list, ttl=60, load_timeout=LONG_S) == {"a": "a", "b": "b"}


def read_and_write():
    cache.set("hot", 1, tags=["tag"])
    for _ in range(3):
        cache.get("hot")
    cache.delete_tag("tag")


def drop_write():
    try:
        down.set(f"key{next(numbers) % 10}", 1)
    except ShmcacheError:
        down.get("key0")


def listen():
    cache.client.publish("channel", 1)
    while subscriber.get_message():
        pass


def restart_thread():
    with shmcache.Cache(url, timeout=PATIENCE_S) as new:
        hold(new.lock(f"new{next(numbers)}", 1))


CALLS = {
    "lock": lambda: hold(cache.lock("lock", LONG_S)),
    "contended lock": lambda: contend(cache),
    "semaphore": lambda: hold(shared),
    "load": load,
    "load of many": load_many,
    "refresh": lambda: cache.get_or_compute(
        "stale", lambda: 1, 0.001, stale=60, background=True, load_timeout=1
    ),
    "near cache": read_and_write,
    "outage": drop_write,
    "subscriber": listen,
    "thread start": restart_thread,
}


def handler(*_):
    raised.append(True)
    raise Stop


def repeat(call):
    # Python loses an exception that is raised inside a finalizer.
    while not raised:
        try:
            call()
        except Stop, LoadFailed:
            # Otherwise it is that of an earlier load, which the server remembers for a moment.
            if raised:
                raise
        time.sleep(0)


def interrupt(call, within_s):
    raised.clear()
    try:
        signal.setitimer(signal.ITIMER_REAL, random.uniform(0.00001, within_s))
        repeat(call)
    except Stop:
        return True
    return False


def in_thread(work):
    def run():
        try:
            work()
        except BaseException as error:
            failures.append(repr(error))
            raise

    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    return thread


def compete():
    while not is_over:
        contend(rival)
        # Waiters get the exception of an interrupted load.
        with contextlib.suppress(Stop, LoadFailed):
            load()
        time.sleep(0.002)


def check():
    """Another thread can make every call, nothing is left held, and a held lock is still renewed."""
    for call in CALLS.values():
        with contextlib.suppress(Stop, LoadFailed):
            call()
    with rival.lock("lock"), rival.semaphore("shared", 2), rival.semaphore("shared", 2):
        pass
    expiry = rival.client.pexpiretime("lock:kept")
    while rival.client.pexpiretime("lock:kept") == expiry:
        time.sleep(0.01)
    assert not rival.lock("kept").acquire(False)
    cache.set("hot", fresh := next(numbers))
    assert [cache.get("hot") for _ in range(3)] == [fresh] * 3


warnings.filterwarnings("ignore", "coroutine .* was never awaited")
random.seed(seed)
signal.signal(signal.SIGALRM, handler)
counts, is_over = collections.Counter(), False
kept = cache.lock("kept", LONG_S)
kept.acquire()
# Frequent renewals of a long TTL show a stopped thread, and a slow machine loses no lock.
renewal = kept._holds[0].renewal
renewal.every_s = 0.02
cache._state.renewals.add(renewal)
check()
competitor = in_thread(compete)
while counts.total() < total and not failures:
    faulthandler.dump_traceback_later(PATIENCE_S, exit=True)
    for name in random.choices(list(CALLS), k=min(BATCH, total - counts.total())):
        counts[name] += interrupt(CALLS[name], 0.002 if name == "thread start" else 0.0005)
    in_thread(check).join()
is_over = True
competitor.join()
kept.release()
assert not failures, failures
print(json.dumps(counts))
