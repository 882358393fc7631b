"""Jobs that append their number to the file DONE, and their worker: `python -m ... KIND PORT`."""

import os
import sys

import redis


def job(number):
    with open(os.environ["DONE"], "a") as file:
        file.write(f"{number}\n")


def celery_app(port):
    from celery import Celery

    app = Celery("jobs", broker=f"redis://127.0.0.1:{port}/1", set_as_current=False)
    app.conf.update(broker_connection_retry_on_startup=True, task_acks_late=True, task_publish_retry=False)
    app.task(name="job", shared=False)(job)
    return app


def rq_queue(port):
    from rq import Queue

    return Queue("jobs", connection=redis.Redis(port=port, retry=None))


def work_for_rq(queue):
    """RQ's own handler of SIGTERM raises an exception, which any `except Exception` can swallow."""
    from rq import SimpleWorker

    class Worker(SimpleWorker):
        is_terminated = False

        def request_stop(self, *_):
            Worker.is_terminated = self._stop_requested = True

        def unsubscribe(self):
            # RQ tells its thread to stop only after waking it, and may then wait a minute for it.
            self.pubsub_thread.stop(timeout=0)
            super().unsubscribe()

    while not Worker.is_terminated:
        Worker([queue], connection=queue.connection).work(logging_level="ERROR", max_idle_time=1)


def work(kind, port):
    if kind == "celery":
        words = "worker --pool=solo --without-mingle --without-gossip --loglevel=error"
        celery_app(port).worker_main(words.split())
    else:
        work_for_rq(rq_queue(port))


if __name__ == "__main__":
    work(sys.argv[1], int(sys.argv[2]))
