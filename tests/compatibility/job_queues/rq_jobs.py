"""An RQ worker whose periodic tasks all run every second, and a producer of one job."""

import os
import sys
import time

import redis
from rq import Queue, Worker

store = redis.Redis.from_url(os.environ["REDIS_URL"])


class SlowJob:
    """It outlasts `job_monitoring_interval`, so the worker sends a heartbeat for it."""

    def run(self):
        time.sleep(1.2)
        store.set("application:done", 1)


def work():
    SlowJob().run()


if __name__ == "__main__":
    mode, *queues = sys.argv[1:]
    if mode == "worker":
        # A worker waits for a job for `worker_ttl` less 15 s.
        worker = Worker(queues, connection=store, maintenance_interval=1, job_monitoring_interval=1, worker_ttl=16)
        worker.work(with_scheduler=True)
    else:
        Queue(queues[0], connection=store).enqueue("rq_jobs.work")
