"""Celery with default options: `python -m tests.resp.with_celery_sizes PORT SENT AWAITED`. Prints JSON."""

import json
import os
import sys

import redis
from celery import Celery
from celery.contrib.testing.worker import start_worker

WAIT_S = 60


def main(port: int, sent: int, awaited: int) -> None:
    url = f"redis://127.0.0.1:{port}/0"
    app = Celery("tests", broker=url, backend=url)

    @app.task
    def text(size: int) -> str:
        return "x" * size

    # Each pending result is a subscription. No worker serves this queue.
    pending = [text.apply_async((1,), queue="unserved") for _ in range(sent)]
    # To await the task of another producer also subscribes, and takes far less time than to send one.
    for number in range(awaited):
        pending.append(app.AsyncResult(f"elsewhere-{number}"))
        pending[-1].then(print)
    with start_worker(app, perform_ping_check=False, queues=["celery"], shutdown_timeout=WAIT_S):
        size = len(text.delay(10 << 20).get(timeout=WAIT_S))
    channels = [app.backend.get_key_for_task(result.id) for result in pending]
    subscribed = sum(number for _, number in redis.Redis(port=port).pubsub_numsub(*channels))
    print(json.dumps({"size": size, "subscribed": subscribed}), flush=True)
    # The results' finalizers would unsubscribe one by one.
    os._exit(0)


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
