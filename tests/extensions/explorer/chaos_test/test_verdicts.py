"""A verdict says no more than the run has shown."""

from collections import Counter
from dataclasses import dataclass
from pathlib import Path
from random import Random

import pytest

from tenfold.extensions.explorer.chaos_test.injector import FaultRecord
from tenfold.extensions.explorer.chaos_test.outcome import Outcome
from tenfold.extensions.explorer.chaos_test.sampling import Traffic
from tenfold.extensions.explorer.chaos_test.schedule import draw_positions
from tenfold.extensions.explorer.chaos_test.work import WorkLog
from tenfold.extensions.explorer.runtime.experiment import Experiment, Fault
from tenfold.extensions.explorer.runtime.process_run import Failure, ProcessRun
from tenfold.proto.gen.trace_pb2 import FinishedRequest

NODE, WORKER, REPLY = Fault("kill"), Fault("kill", "worker"), Fault("lose-reply")
FAILED = [Failure(ProcessRun("command", "", 0, 0, "exited", 1), "the command exited with code 1")]


def outcome(faults, injected=None, traffic=(9, 9), failures=(), optional=False):
    experiment = Experiment("test", Path(), 1, faults=faults, faults_are_optional=optional)
    records = [] if injected is None else [FaultRecord(faults[0], faults[0], "", 0, **injected)]
    return Outcome(experiment, 0, 1, records, failures=failures, traffic=Traffic(*traffic))


@pytest.mark.parametrize(
    ("run", "verdict", "exit_code", "reason"),
    [
        (outcome([REPLY], failures=FAILED), "unknown", 1, "no fault had hit"),
        (outcome([NODE], {}, (0, 0), FAILED), "unknown", 1, "sent no request"),
        (outcome([NODE], {"connections": Counter(redis=1)}, (0, 0), FAILED), "violation", 1, "code 1"),
        (outcome([NODE], {}, failures=FAILED), "violation", 1, "code 1"),
        (outcome([], failures=FAILED), "violation", 1, "code 1"),
        (outcome([NODE], {}, (0, 0)), "unknown", 2, "sent no request"),
        (outcome([WORKER], {"was_early": True}), "unknown", 2, "before the process had begun"),
        (outcome([WORKER], {}), "ok", 0, "succeeded"),
        (outcome([REPLY], traffic=(9, 0), optional=True), "ok", 0, "succeeded"),
        (outcome([REPLY], traffic=(9, 1), optional=True), "unknown", 2, "never hit"),
        (outcome([REPLY], traffic=(9, 0)), "unknown", 2, "never hit"),
        (outcome([REPLY], traffic=(101, 100)), "unknown", 2, "while the fault was in effect"),
    ],
)
def test_verdict(run, verdict, exit_code, reason):
    assert (run.verdict, run.exit_code) == (verdict, exit_code)
    assert reason in run.reason


def test_a_failure_without_any_undisturbed_request_may_not_be_due_to_the_faults():
    assert outcome([REPLY], {"hits": ["put"]}, (1, 1), FAILED).may_fail_anyway
    assert not outcome([REPLY], {"hits": ["put"]}, (2, 2), FAILED).may_fail_anyway
    assert not outcome([REPLY], {"hits": ["put"]}, (1, 1)).may_fail_anyway


def test_every_request_is_hit_under_some_seed():
    assert {position for seed in range(300) for position in draw_positions(Random(seed))} >= set(range(1, 100))


@dataclass(eq=False)
class Execution:
    name: str = "worker.1"
    process_name: str = "worker"


def is_at_work_after(log, execution, key, *, may_block=False, is_empty=False):
    request = {"resources": [key], "summary": key, "is_write": True, "may_block": may_block}
    request |= {"protocol": "redis", "operation": "BRPOP" if may_block else "SADD"}
    log.add(execution, FinishedRequest(request=request, reply={"outcome": "ok", "is_empty": is_empty}))
    return log.is_at_work(execution, is_connected=True)


def test_a_consumer_is_at_work_only_while_it_has_a_job():
    log, first, restarted = WorkLog(), Execution(), Execution()
    assert not is_at_work_after(log, first, "_kombu.binding.celery")
    assert is_at_work_after(log, first, "jobs", may_block=True)
    assert not is_at_work_after(log, first, "jobs", may_block=True, is_empty=True)
    assert not is_at_work_after(log, restarted, "registration")


def test_a_write_that_every_start_makes_is_not_work():
    log, restarted = WorkLog(), Execution()
    assert is_at_work_after(log, Execution(), "schema")
    assert not is_at_work_after(log, restarted, "schema")
    assert is_at_work_after(log, restarted, "order")
