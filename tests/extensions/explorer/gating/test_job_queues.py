"""Which jobs count as parked, and which programs get a library's rules. tests/compatibility runs the real libraries."""

import pytest

from tenfold.client.dump import Record
from tenfold.extensions.explorer.gating.job_queues.bullmq import BullMq
from tenfold.extensions.explorer.gating.job_queues.in_use import JobQueues
from tenfold.extensions.explorer.gating.job_queues.rq import Rq
from tenfold.proto.gen.trace_pb2 import TracedRequest

RQ = Rq()
BULLMQ = BullMq("bull:mail:")


def redis_request(operation, *keys):
    return TracedRequest(protocol="redis", operation=operation, resources=keys)


def parked(library, data):
    return JobQueues([library]).parked_jobs(Record("redis", "db0", key, value) for key, value in data.items())


@pytest.mark.parametrize(("key", "entries"), [("rq:queue:mail:intermediate", ["a"]), ("rq:wip:mail", {"a:1f": 1e9})])
@pytest.mark.parametrize(
    ("job", "runs_again"), [({"retries_left": "5"}, True), ({"retries_left": "0"}, False), ({}, False)]
)
def test_an_interrupted_job_of_rq_is_parked_only_if_it_has_retries_left(key, entries, job, runs_again):
    assert parked(RQ, {key: entries, "rq:job:a": job}) == ({key} if runs_again else set())


def test_a_scheduled_job_of_rq_is_parked_only_if_a_scheduler_runs():
    scheduled = {"rq:scheduled:mail": {"a": 1e9}}
    assert parked(RQ, scheduled | {"rq:scheduler-lock:mail": "worker"}) == {"rq:scheduled:mail"}
    assert not parked(RQ, scheduled)


def test_an_active_job_of_bullmq_is_parked_only_once_its_lock_has_expired():
    active = {"bull:mail:active": ["7"]}
    assert parked(BULLMQ, active) == {"bull:mail:active"}
    assert not parked(BULLMQ, active | {"bull:mail:7:lock": "token"})
    assert not parked(BULLMQ, {"bull:mail:failed": {"7": 1e9}, "bull:other:active": ["7"]})


def test_a_job_that_rq_pops_and_never_starts_is_dropped_only_without_an_intermediate_list():
    pop, start = redis_request("BLPOP", "rq:queue:a", "rq:queue:b"), redis_request("EXEC", "rq:worker:w", "rq:job:1")
    several = Rq(has_several_queues=True)
    assert (several.count_dropped_jobs([pop]), several.count_dropped_jobs([pop, start])) == (1, 0)
    assert not RQ.count_dropped_jobs([redis_request("BLMOVE", "rq:queue:a", "rq:queue:a:intermediate")])


def test_the_move_with_which_rq_takes_a_job_is_its_handover():
    assert RQ.is_handover(redis_request("LMOVE", "rq:queue:a", "rq:queue:a:intermediate"))


def test_the_applications_own_move_and_the_later_steps_of_rq_are_no_handover():
    assert not RQ.is_handover(redis_request("LMOVE", "jobs", "jobs:intermediate"))
    assert not RQ.is_handover(redis_request("HGETALL", "rq:job:1"))


@pytest.mark.parametrize(
    ("library", "waiting", "own"), [(RQ, "rq:queue:a", "rq:job:1"), (BULLMQ, "bull:mail:wait", "bull:mail:1")]
)
def test_the_list_of_waiting_jobs_is_compared_like_the_applications_data(library, waiting, own):
    assert (library.owns(waiting), library.owns(own)) == (False, True)


@pytest.mark.parametrize(
    "request_",
    [
        redis_request("EXEC", "shop:job:1", "shop:queue:a"),
        redis_request("EXEC", "shop:worker:1", "shop:workers"),
        redis_request("SET", "rq:job:1"),
        redis_request("EVAL", "bull:mail:wait", "bull:mail:marker"),
        redis_request("DEL", *(f"bull:mail:{key}" for key in ("wait", "meta", "events", "marker"))),
    ],
)
def test_keys_with_similar_names_do_not_make_a_job_queue(request_):
    queues = JobQueues()
    queues.observe(request_)
    assert not list(queues)
