"""Workers of rq and Celery keep working at the same REDIS_URL when a node dies.

They run under `timeout`, so that they also end if the test fails.
"""

import os
import sys
from contextlib import contextmanager
from pathlib import Path
from subprocess import STDOUT, Popen

import redis
from celery import Celery, chord
from rq import Queue, Retry, Worker
from rq.command import send_shutdown_command

URL = os.environ["REDIS_URL"]
LOG = Path(os.environ["TENFOLD_DIR"], "workers.log")
MODULE = Path(__file__).stem
SCRIPTS_FOLDER = Path(sys.executable).parent
WORKERS = (f"{SCRIPTS_FOLDER}/rq worker --url {URL} powers", f"{SCRIPTS_FOLDER}/celery -A {MODULE} worker -P solo")
TIMEOUT_S = 150
"""It includes the start of the workers, which is slow on a busy machine."""
WORKER_LIFETIME_S = 900
"""Ends workers that a failed test leaves behind. It must outlast everything between `before` and `after`."""

app = Celery(MODULE, broker=URL, backend=URL)
connection = redis.Redis.from_url(URL)


@app.task
def double(number):
    return 2 * number


@app.task
def total(numbers):
    return sum(numbers)


@contextmanager
def print_log_on_failure():
    """Print the workers' log if the block fails."""
    try:
        yield
    except BaseException:
        print(LOG.read_text())
        raise


@print_log_on_failure()
def run_jobs():
    """Run jobs on both workers. rq's have retries, since a job may fail with its connection, as it would on Redis."""
    queue = Queue("powers", connection=connection)
    numbers = range(3)
    jobs = [queue.enqueue("math.pow", number, 2, retry=Retry(max=3)) for number in numbers]
    doubled = [double.delay(number) for number in numbers]
    added = chord(map(double.s, numbers))(total.s())
    assert [task.get(timeout=TIMEOUT_S) for task in (*doubled, added)] == [0, 2, 4, 6]
    assert [job.latest_result(timeout=TIMEOUT_S).return_value for job in jobs] == [0, 1, 4]


def before():
    for worker in WORKERS:
        with LOG.open("a") as log:
            Popen(
                ["timeout", str(WORKER_LIFETIME_S), *worker.split()],
                cwd=Path(__file__).parent,
                stdout=log,
                stderr=STDOUT,
            )
    run_jobs()


def after():
    run_jobs()
    for worker in Worker.all(connection):
        send_shutdown_command(connection, worker.name)
    app.control.shutdown()
