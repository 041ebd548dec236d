"""The explorer knows all that the real job queues send and store for themselves.

Each test runs a worker with one job, and all of its periodic tasks. If a new version of a library sends a request that
we do not know as housekeeping, it shows here as a further step of the job. Read its source, and add the request to
extensions/explorer/gating/job_queues.
"""

import sys
from pathlib import Path

import pytest

from tenfold.extensions.explorer.explore.command.program_runner import program_runner
from tenfold.extensions.explorer.gating.pacing import Pacing
from tenfold.extensions.explorer.runtime.experiment import Experiment, Process

CELERY = f"{sys.executable} celery_jobs.py {{mode}} jobs"
RQ = f"{sys.executable} rq_jobs.py {{mode}} jobs"
BULLMQ = "node bullmq_jobs.cjs {mode} jobs"
QUIET_S = 2.5
"""Every periodic task of the workers comes at least twice in this time."""
DONE = "application:done"
AWAIT_JOB = f"""{sys.executable} -c '
import os, time, redis
while not redis.Redis.from_url(os.environ["REDIS_URL"]).exists("{DONE}"): time.sleep(0.1)'"""

# The steps of the worker. Those with "!" are the handover, and the only SET is the job's own.
CELERY_STEPS = ["BRPOP!", "EXEC!", "SET", "GET", "EXEC", "EXEC"]
RQ_STEPS = ["BLMOVE!", "HGETALL", "EXEC", "EXEC", "SET", "HSET", "SMEMBERS", "EXEC"]
RQ_STEPS_WITH_TWO_QUEUES = ["BLPOP!", "HGETALL!", "EXEC!", "EXEC!", *RQ_STEPS[4:]]
BULLMQ_STEPS = ["EVAL", "SET", "EVAL"]


@pytest.mark.parametrize(
    ("command", "steps"),
    [
        pytest.param(CELERY, CELERY_STEPS, marks=pytest.mark.long, id="celery"),
        pytest.param(RQ, RQ_STEPS, marks=pytest.mark.long, id="rq"),
        pytest.param(
            f"RQ_KEY_PREFIX=shop:tasks {RQ} mail",
            RQ_STEPS_WITH_TWO_QUEUES,
            marks=pytest.mark.extended,
            id="rq with a prefix and two queues",
        ),
        pytest.param(BULLMQ, BULLMQ_STEPS, marks=pytest.mark.compatibility, id="bullmq"),
        pytest.param(f"{BULLMQ} shop", BULLMQ_STEPS, marks=pytest.mark.compatibility, id="bullmq with a prefix"),
    ],
)
async def test_a_worker_sends_nothing_but_housekeeping_and_the_steps_of_its_job(tmp_path, command, steps):
    experiment = Experiment(
        "jobs",
        Path(__file__).parent,
        seed=1,
        command=command.format(mode="enqueue"),
        processes={"worker": Process(command.format(mode="worker"))},
        drain=AWAIT_JOB,
        nodes=1,
        shards=1,
    )
    async with program_runner(experiment, tmp_path / "job") as runner:
        run = await runner.run((), Pacing(quiet_s=QUIET_S))
    assert (run.failure, run.notes) == (None, []), "the worker did its job, and then became idle"

    queues = run.trace.job_queues
    # A worker's very first requests come before the one that shows the library.
    work = [request for request in run.trace.requests if not queues.is_housekeeping(request.message)]
    sent = [request for request in work if request.actor == "worker" and not request.is_empty]
    names = [request.message.operation.removesuffix("SHA") + "!" * request.is_handover for request in sent]
    assert names == steps, [request.message.summary for request in sent]
    assert [record.key for record in run.data if not queues.owner_of(record)] == [DONE]
    assert not queues.parked_jobs(run.data)
    handovers = [request.message for request in sent if request.is_handover]
    assert not any(queue.count_dropped_jobs(handovers) for queue in queues)
