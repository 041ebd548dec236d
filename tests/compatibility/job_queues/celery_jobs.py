"""A Celery worker with remote control, gossip and events, and a producer of one task."""

import os
import sys

import redis
from celery import Celery

app = Celery("celery_jobs", broker=os.environ["REDIS_URL"], backend=os.environ["REDIS_URL"])
app.conf.update(task_acks_late=True, broker_transport_options={"unacked_mutex_expire": 1})


@app.task(name="work")
def work():
    redis.Redis.from_url(os.environ["REDIS_URL"]).set("application:done", 1)


if __name__ == "__main__":
    mode, queue = sys.argv[1:]
    if mode == "worker":
        app.worker_main(["worker", "--pool=solo", f"--queues={queue}", "--task-events", "--heartbeat-interval=1"])
    else:
        work.apply_async(queue=queue)
