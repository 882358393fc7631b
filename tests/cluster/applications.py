"""Native clients that keep working while a test changes the roles of a replica set."""

import asyncio
import contextlib
import itertools
import random
import threading
import time
import uuid
from collections import Counter, defaultdict

import psutil

import shmcache
import shmcache.aio
from shmcache.errors import NotReplicated, OutcomeUnknown
from tests.support.instance import wait_until
from tests.support.replica_set import SETTLE_S, request_failover
from tests.support.signals import stopped
from tests.support.tiers import scaled

PAUSE_S = 0.02
OUTAGE_PAUSE_S = scaled(0.25, PAUSE_S)
"""For outages of seconds, which every caller meets even at this pace."""
OPTIONS = {"timeout": SETTLE_S, "ack": "standby", "ack_timeout": SETTLE_S}


def url_of(nodes):
    return ",".join(node.tcp for node in nodes.nodes.values())


def hand_over(nodes):
    primary, standby, *_ = nodes.settle()
    request_failover(primary)
    assert nodes.primary(other_than=primary) is standby
    nodes.settle()


def frozen(node):
    """Like a dead host, the node answers nothing and closes no connection."""
    return stopped(node.pid, *(child.pid for child in psutil.Process(node.pid).children()))


def _incr(client, keys, number):
    return client.incr(keys[0])


def _pipeline(client, keys, number):
    pipeline = client.pipeline()
    for key in keys:
        pipeline.incr(key)
    return pipeline.execute()


def _transaction(client, keys, number):
    pipeline = client.pipeline(transaction=True)
    for key in keys:
        pipeline.incr(key)
    return pipeline.execute()


def _script(client, keys, number):
    return client.register_script("return redis.call('INCR', KEYS[1])")(keys=keys[:1])


def _set(client, keys, number):
    return client.set(keys[0], number)


def _mset(client, keys, number):
    return client.mset(dict.fromkeys(keys, number))


# Each call adds 1 to its first so many keys.
CALLS = {_incr: 1, _pipeline: 6, _transaction: 6, _script: 1, _set: 1, _mset: 6}
REPEATABLE = (_set, _mset)
FEW_CALLS = (_transaction, _mset)


class Applications:
    """For each URL a sync and an asyncio client, each of which runs all CALLS at once."""

    def __init__(self, *urls, calls=tuple(CALLS), pause_s=PAUSE_S, **options):
        self._urls, self._calls, self._options = urls, calls, OPTIONS | options
        self._done, self._threads, self._clients = threading.Event(), [], []
        self._prefix, self._pause_s = uuid.uuid4().hex[:8], pause_s
        self.succeeded, self.errors = Counter(), defaultdict(list)

    def _jobs(self):
        return itertools.product(self._urls, ("sync", "asyncio"), self._calls)

    def _keys(self, job):
        url, kind, call = job
        name = f"{self._prefix}:{self._urls.index(url)}:{kind}:{call.__name__}"
        return [f"{name}:{number}" for number in range(CALLS[call])]

    def __enter__(self):
        for url in self._urls:
            self._clients.append(client := shmcache.connect(url, **self._options))
            for call in self._calls:
                self._threads.append(threading.Thread(target=self._work, args=(client, (url, "sync", call))))
            self._threads.append(threading.Thread(target=asyncio.run, args=(self._work_async(url),)))
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_):
        self._done.set()
        for thread in self._threads:
            thread.join()
        for client in self._clients:
            client.close()

    @contextlib.contextmanager
    def _counted(self, job):
        try:
            yield
            self.succeeded[job] += 1
        except Exception as error:
            self.errors[job].append(error)

    def _pause(self):
        """It varies, so that the callers do not all rest at the same time."""
        return self._pause_s * random.uniform(0.5, 1.5)

    def _work(self, client, job):
        while not self._done.is_set():
            with self._counted(job):
                job[2](client, self._keys(job), self.succeeded[job] + 1)
            time.sleep(self._pause())

    async def _work_async(self, url):
        async def work(job):
            while not self._done.is_set():
                with self._counted(job):
                    await job[2](client, self._keys(job), self.succeeded[job] + 1)
                await asyncio.sleep(self._pause())

        async with shmcache.aio.connect(url, **self._options) as client:
            await asyncio.gather(*(work((url, "asyncio", call)) for call in self._calls))

    def progress(self):
        """Wait until every caller has succeeded twice more."""
        before = self.succeeded.copy()

        def has_progressed():
            for job, errors in list(self.errors.items()):
                assert all(map(_is_open, errors)), (job, errors[:3])
            return all(self.succeeded[job] >= before[job] + 2 for job in self._jobs())

        wait_until(has_progressed, SETTLE_S, "successful calls")

    def check(self, node):
        """After the end: no acknowledged write is lost, and none was executed twice."""
        with shmcache.connect(node.url, timeout=SETTLE_S) as client:
            for job in self._jobs():
                errors, values = self.errors.get(job, []), [int(one) for one in client.mget(self._keys(job))]
                assert all(map(_is_open, errors)), (job, errors)
                least = self.succeeded[job]
                assert all(least <= value <= least + len(errors) for value in values), (job, least, values)
                if job[2] in REPEATABLE:
                    assert not [error for error in errors if isinstance(error, OutcomeUnknown)], (job, errors)
                if job[2] is not _pipeline:
                    assert len(set(values)) == 1, (job, values)


def _is_open(error):
    return isinstance(error, OutcomeUnknown | NotReplicated)
