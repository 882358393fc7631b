"""Blocked consumers find the data of every pipelined job, on a host whose cores are busy."""

import contextlib
import itertools
import os
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

import shmcache
from tests.support.instance import running_instance
from tests.support.tiers import scaled

pytestmark = [pytest.mark.slow, pytest.mark.timeout(scaled(180, 900))]

JOBS = scaled(600, 100_000)
JOBS_PER_PIPELINE = [1] * 10 + [2, 3, 10, 75]
TIMEOUT_S = 60


@pytest.fixture(scope="module", params=scaled([4], [4, 16]))
def server(request):
    with running_instance(workers=request.param, resp="127.0.0.1:0", memory="1GB") as instance:
        yield instance


@contextlib.contextmanager
def busy_cores():
    with contextlib.ExitStack() as stack:
        for _ in range(scaled(1, len(os.sched_getaffinity(0)))):
            process = stack.enter_context(subprocess.Popen(["sh", "-c", "while :; do :; done"]))
            stack.callback(process.kill)
        yield


def from_list(client):
    return client.blmpop(TIMEOUT_S, 1, "jobs", direction="RIGHT", count=100)[1]


def from_sorted_set(client):
    return [job for job, _ in client.bzmpop(TIMEOUT_S, 1, ["jobs"], min=True, count=100)[1]]


def from_stream(client):
    [(_, entries)] = client.xreadgroup("group", "one", {"jobs": ">"}, block=TIMEOUT_S * 1000, noack=True)
    return [fields[b"job"] for _, fields in entries]


QUEUES = {
    "list": (lambda pipe, job: pipe.lpush("jobs", job), from_list),
    "sorted set": (lambda pipe, job: pipe.zadd("jobs", {job: 1}), from_sorted_set),
    "stream": (lambda pipe, job: pipe.xadd("jobs", {"job": job}), from_stream),
}


def produce(client, push, jobs):
    for count in itertools.cycle(JOBS_PER_PIPELINE):
        pipe = client.pipeline(transaction=False)
        for job in itertools.islice(jobs, count):
            push(pipe.hset(job, "data", 1), job)
        if not pipe.execute():
            return


@pytest.mark.parametrize("queue", QUEUES)
def test_no_job_arrives_before_its_data(server, queue):
    """The Redis port, shm:// and tcp:// each carry a third of the jobs."""
    push, take = QUEUES[queue]
    with (
        redis.Redis(port=server.resp_port, protocol=2, socket_timeout=2 * TIMEOUT_S) as port,
        shmcache.connect(server.url, timeout=TIMEOUT_S) as local,
        shmcache.connect(server.tcp, timeout=TIMEOUT_S) as remote,
        ThreadPoolExecutor() as pool,
        busy_cores(),
    ):
        port.flushall()
        if queue == "stream":
            port.xgroup_create("jobs", "group", mkstream=True)
        producers = [
            pool.submit(produce, client, push, (f"job:{number}" for number in range(first, JOBS, 3)))
            for first, client in enumerate([port, local, remote])
        ]
        taken, early = 0, []
        while taken < JOBS:
            jobs = take(port)
            taken += len(jobs)
            early += [job for job in reversed(jobs) if not local.hgetall(job)]
        for producer in producers:
            producer.result()
    assert (taken, len(early)) == (JOBS, 0), early[:10]
