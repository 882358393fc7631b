"""Celery and RQ, migrated while they are in use as docs/guides/migrating-from-redis.md says, lose no job."""

import contextlib
import os
import subprocess
import sys
import threading
from pathlib import Path

import pytest

from tests.following.queue_app import celery_app, rq_queue
from tests.support.following import WAIT_S
from tests.support.instance import wait_until


@contextlib.contextmanager
def worker(kind, port, done):
    """It shuts down gracefully at the end."""
    command = [sys.executable, "-m", "tests.following.queue_app", kind, str(port)]
    root = Path(__file__).parents[2]
    with subprocess.Popen(command, cwd=root, env=os.environ | {"DONE": str(done)}) as process:
        try:
            yield
            process.terminate()
            process.wait(WAIT_S)
        finally:
            process.kill()


@contextlib.contextmanager
def producer(kind, port):
    """Gives the numbers of the acknowledged jobs. It ends at its first error."""
    acknowledged, ending = [], threading.Event()

    def produce():
        with contextlib.suppress(Exception), contextlib.ExitStack() as stack:
            if kind == "celery":
                send = stack.enter_context(celery_app(port)).tasks["job"].delay
            else:
                queue = rq_queue(port)
                stack.enter_context(queue.connection)
                send = lambda number: queue.enqueue("tests.following.queue_app.job", number)  # noqa: E731
            while not ending.wait(0.01):
                send(number := f"{port}-{len(acknowledged)}")
                acknowledged.append(number)

    thread = threading.Thread(target=produce)
    thread.start()
    try:
        yield acknowledged
    finally:
        ending.set()
        thread.join()


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["rq", "celery"])
def test_no_job_is_lost(source, instance, start, tmp_path, kind):
    def grows(find):
        before = len(find())
        wait_until(lambda: len(find()) >= before + 20, WAIT_S, "more jobs")

    def finished():
        return done.read_text().split()

    (done := tmp_path / "done").touch()
    with producer(kind, source.port) as before:
        with worker(kind, source.port, done):
            grows(finished)
            start("--follow").phase("following")
            grows(finished)
        grows(lambda: before)
        running = start("--cutover")
        running.phase("open")
        assert set(before) - set(finished()), "jobs wait in the queue"
        with producer(kind, instance.resp_port) as after:
            grows(lambda: after)
            running.confirm()
    with worker(kind, instance.resp_port, done):
        wait_until(lambda: {*before, *after} <= set(finished()), WAIT_S, "all jobs")
    assert sorted(finished()) == sorted(before + after)
