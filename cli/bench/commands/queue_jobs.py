"""A program that passes empty jobs through a Python job queue: `queue_jobs.py LIBRARY HOST PORT JOBS`.

It runs by its path and imports nothing of shmcache, because the libraries need their own redis-py.
"""

import asyncio
import importlib
import itertools
import sys
import threading
from typing import Any

CONCURRENCY = 10


def _report(word: str) -> None:
    """Waits while the benchmark reads the server's CPU time."""
    print(word, flush=True)
    sys.stdin.readline()


async def _dramatiq(library: Any, host: str, port: int, jobs: int) -> None:
    broker = importlib.import_module("dramatiq.brokers.redis").RedisBroker(host=host, port=port)
    finished, numbers = threading.Event(), itertools.count(1)

    def job() -> None:
        if next(numbers) == jobs:
            finished.set()

    actor = library.actor(job, broker=broker)
    _report("ready")
    library.Worker(broker, worker_threads=CONCURRENCY).start()
    for _ in range(jobs):
        actor.send()
    finished.wait()
    _report("done")


async def _arq(library: Any, host: str, port: int, jobs: int) -> None:
    async def job(_: object) -> None:
        pass

    pool = await library.create_pool(library.connections.RedisSettings(host, port))
    # With the default delay of 0.5 s between polls, the run would measure an idle server.
    functions = [library.func(job, name="job")]
    worker = library.Worker(functions, redis_pool=pool, burst=True, max_jobs=CONCURRENCY, poll_delay=0.005)
    _report("ready")
    for _ in range(jobs):
        await pool.enqueue_job("job")
    await worker.main()
    _report("done" if worker.jobs_complete == jobs else f"only {worker.jobs_complete} jobs completed")


async def _bullmq(library: Any, host: str, port: int, jobs: int) -> None:
    options = {"connection": {"host": host, "port": port}}
    finished, numbers = asyncio.Event(), itertools.count(1)

    async def job(*_: object) -> None:
        pass

    def completed(*_: object) -> None:
        if next(numbers) == jobs:
            finished.set()

    queue = library.Queue("bench", options)
    _report("ready")
    worker = library.Worker("bench", job, options | {"concurrency": CONCURRENCY})
    worker.on("completed", completed)
    for _ in range(jobs):
        await queue.add("job", {})
    await finished.wait()
    _report("done")


if __name__ == "__main__":
    name, host, port, jobs = sys.argv[1:]
    try:
        library = importlib.import_module(name)
    except ModuleNotFoundError:
        sys.exit(print("missing"))
    run = {"dramatiq": _dramatiq, "arq": _arq, "bullmq": _bullmq}[name]
    asyncio.run(run(library, host, int(port), int(jobs)))
