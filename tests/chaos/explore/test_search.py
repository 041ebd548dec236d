"""The scheduler, the planner and the search together, on programs that are functions over a dict of counters."""

import asyncio
import itertools
from collections import Counter
from dataclasses import dataclass, replace
from pathlib import Path

import pytest

from tenfold.chaos.explore.accepted import read_accepted
from tenfold.chaos.explore.comparison import Baseline
from tenfold.chaos.explore.page import Replay
from tenfold.chaos.explore.reports import Report
from tenfold.chaos.explore.runs import Run, assess
from tenfold.chaos.explore.search import Search, Settings
from tenfold.chaos.explore.selection import parse_selection
from tenfold.chaos.gating import trace as trace_module
from tenfold.chaos.gating.scheduler import FAILED_ATTEMPTS_MAX, Pacing, Scheduler
from tenfold.chaos.gating.waiting_work import awaited_keys
from tenfold.chaos.report.user_test import ProcessRun
from tenfold.chaos.user_test.experiment import Experiment, ExploreRules
from tenfold.chaos.user_test.experiment_file import Overrides, format_experiment, read_experiment
from tenfold.chaos.user_test.outcome import Failure
from tenfold.client.dump import Contract, Record
from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.faults.rule import Rule
from tenfold.proto.gen.trace_pb2 import TracedReply, TracedRequest

OFFERED = [Rule(kind, protocol="redis").to_message() for kind in ("error", "lose-reply")]
FAILED = Failure(ProcessRun("check", "", 0, 0, "exited", 1), "the check exited with code 1")


class Store:
    """The gate, the only actor and the service of one run."""

    name = process = "command"
    is_ready = True
    failure = ""

    def __init__(self, plan, pacing):
        self.data = Counter()
        self.scheduler = Scheduler(plan, self, pacing)
        self._ids = itertools.count(1)

    def sender_of(self, message):
        return self

    def is_concurrent(self):
        return False

    def decide(self, decision):
        self._decision = decision

    def send(self, op, key, value=0, attempts=1, is_empty=False, shape=""):
        for _ in range(attempts):
            text = f"{op} {key} {value}"
            id = next(self._ids)
            fields = {
                "resources": key.split(),
                "summary": text,
                "digest": text.encode(),
                "is_write": True,
                "faults": OFFERED,
            }
            self.scheduler.on_request(self, TracedRequest(id=id, protocol="redis", operation=op, shape=shape, **fields))
            fault = self._decision.fault.kind
            outcome = "dropped" if self._decision.drop else "LOADING" if fault == "error" else "ok"
            if outcome == "ok":
                self.data[key] = value if op == "SET" else self.data[key] + value
            self.scheduler.on_reply(self, TracedReply(id=id, outcome=outcome, fault=fault, is_empty=is_empty))
            if outcome == "ok" and not fault:
                return
        raise ConnectionError


@dataclass
class Runner:
    program: object
    check: object = None

    async def run(self, plan, pacing):
        await asyncio.sleep(0)
        store = Store(plan, pacing)
        run = Run(plan, store.scheduler.trace)
        try:
            self.program(store)
        except ConnectionError:
            return replace(run, gave_up=FAILED)
        run.data = [Record("redis", "0", key, value, Contract.EXACT) for key, value in store.data.items()]
        run.violation = FAILED if self.check and not self.check(store.data) else None
        return run


async def explore(program, check=None, faults=None, jobs=1, **settings):
    settings = Settings(parse_selection(faults, ["command"], ()), has_check=check is not None, **settings)
    search = Search([Runner(program, check)] * jobs, settings, lambda _: None)
    await search.explore()
    return search.exploration


def sets(store):
    for number in range(5):
        store.send("SET", f"key:{number}", 1, attempts=3)


@pytest.mark.parametrize("jobs", [1, 3])
async def test_a_correct_program_is_ok_after_every_fault_at_every_request(jobs):
    exploration = await explore(sets, jobs=jobs)
    assert exploration.verdict == "ok"
    assert exploration.is_complete
    assert exploration.reason == "nothing was found in 25 of 25 plans for 5 requests; the program gave up in 10"


async def test_a_request_in_the_middle_of_its_shape_is_found():
    def program(store):
        for number in range(1, 10):
            store.send("INCRBY", "n", 5 if number == 6 else 0, attempts=3)

    (finding,) = (await explore(program)).findings
    assert finding.summary == (
        "The sixth INCRBY of the command (redis: n 5) is applied twice when its reply is lost: "
        "redis:0/n is 10 instead of 5."
    )


async def test_each_cause_has_one_finding():
    def program(store):
        for key in "xyxyxy":
            store.send("INCRBY", key, 1, attempts=3)

    assert [finding.plan[0].point.shape.resource for finding in (await explore(program)).findings] == ["x", "y"]


async def test_an_error_handler_gets_a_second_fault():
    def program(store):
        store.send("SET", "balance", 90, attempts=3)
        try:
            store.send("SET", "ticket", 1)
        except ConnectionError:
            store.send("SET", "ticket", 0, attempts=3)
            store.send("INCRBY", "balance", 10, attempts=3)

    (finding,) = (await explore(program, lambda data: data["balance"] + 10 * data["ticket"] == 100)).findings
    assert [fault.point.shape.operation for fault in finding.plan] == ["SET", "INCRBY"]


@pytest.mark.parametrize(("attempts", "verdict"), [(FAILED_ATTEMPTS_MAX, "violation"), (FAILED_ATTEMPTS_MAX + 1, "ok")])
async def test_all_retries_fail_up_to_a_limit(attempts, verdict):
    exploration = await explore(lambda store: store.send("SET", "x", 1, attempts), rules=ExploreRules(strict=True))
    assert exploration.verdict == verdict


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        ({"program": lambda store: None}, "sent no request"),
        ({"program": sets, "check": lambda data: False}, "fails without any fault"),
        ({"program": sets, "faults": "duplicate"}, "apply to none"),
        ({"program": sets, "budget_s": 0}, "the budget ended"),
    ],
)
async def test_nothing_is_ok_without_a_test(arguments, reason):
    exploration = await explore(**arguments)
    assert (exploration.verdict, exploration.exit_code) == ("unknown", 2)
    assert reason in exploration.reason


async def test_a_failure_that_does_not_recur_is_mentioned_but_is_no_finding():
    runs = itertools.count()
    exploration = await explore(sets, lambda data: next(runs) != 3)
    assert exploration.findings == []
    assert "1 failed once but not again" in exploration.reason


async def test_points_hold_although_names_and_empty_polls_vary():
    names = map("".join, itertools.product("ghijklmn", repeat=3))
    polls = itertools.count()

    def program(store):
        for _ in range(next(polls)):
            store.send("LPOP", "jobs", is_empty=True)
        store.send("SET", next(names), 1, attempts=3)

    coverage = (await explore(program)).coverage
    assert coverage.tried == coverage.planned == 5


def test_a_long_run_is_counted_in_full_and_kept_in_part(monkeypatch):
    monkeypatch.setattr(trace_module, "CALLS_MAX", 50)
    monkeypatch.setattr(trace_module, "EVENTS_MAX", 50)
    store = Store((), Pacing())
    for number in range(1000):
        store.send("SET", f"key:{number}")
    (calls,) = store.scheduler.trace.shapes.values()
    assert (calls.count, len(calls.kept), calls.kept[-1].point.occurrence) == (1000, 50, 1000)
    assert len(store.scheduler.trace.events) == 50


async def test_the_programs_data_stays_text_in_reports_and_replay_files(tmp_path):
    key = "<img src=x>\x1b[31m: {y}"
    exploration = await explore(lambda store: store.send("INCRBY", key, 1, attempts=3))
    report = Report("test", exploration, tmp_path, [Replay(Path("finding.yaml"), "")])
    report.write_files()
    assert "<img" not in (tmp_path / "report.html").read_text()
    assert "&lt;img src=x&gt;" in (tmp_path / "report.html").read_text()
    assert "\x1b" not in report.summary()

    plan = exploration.findings[0].plan
    experiment = Experiment("test", tmp_path, 1, command="true", plan=plan, explore=ExploreRules(True, ignore=("a*",)))
    (tmp_path / "finding.yaml").write_text(format_experiment(experiment, tmp_path))
    assert read_experiment(tmp_path / "finding.yaml", 0, Overrides()) == experiment


@pytest.mark.parametrize(
    ("faults", "message"),
    [("lose-repl", "did you mean"), ("partition", "chaos test"), ("error:sq", "sqs"), ("crash", "--rerun"), ("", "''")],
)
def test_a_fault_that_cannot_be_explored_is_refused(faults, message):
    with pytest.raises(TenfoldError, match=message):
        parse_selection(faults, ["command"], ())


async def test_an_accepted_finding_does_not_count_and_hides_no_other(tmp_path):
    def program(store):
        store.send("INCRBY", "hits", 1, attempts=3)

    def grown(store):
        store.send("SET", "first", 1, attempts=3)
        program(store)
        store.send("INCRBY", "money", 1, attempts=3)

    def check(data):
        return set(data.values()) == {1}

    (finding,) = (await explore(program, check)).findings
    assert finding.ids == ["884ad4b463"], "users have committed this id"
    path = tmp_path / "accepted.txt"
    path.write_text(f"# Known\n{finding.ids[0]}  # only statistics\n")
    again = await explore(program, check, accepted=read_accepted(path))
    assert (again.verdict, list(again.accepted)) == ("ok", finding.ids)
    (new,) = (await explore(grown, check, accepted=read_accepted(path), fail_fast=True)).findings
    assert "money" in new.summary

    path.write_text(f"\n{finding.ids[0]} only statistics\n")
    with pytest.raises(TenfoldError, match="line 2: 'only' is not an id"):
        read_accepted(path)


@pytest.mark.parametrize(
    ("queue", "faults", "verdict"),
    [("celery??3", None, "ok"), ("celery??3", "lose-reply", "differs"), ("jobs", None, "differs")],
)
async def test_only_the_pop_of_celery_is_spared_by_default(queue, faults, verdict):
    def program(store):
        store.send("BRPOP", queue, -1, attempts=3)
        store.send("SET", "done", 1, attempts=3)

    exploration = await explore(program, faults=faults)
    assert (exploration.verdict, "celery" in exploration.notes) == (verdict, queue != "jobs")


@pytest.mark.parametrize(("key", "calls"), [("unacked_index", 5), ("_kombu.binding_deadlines", 5), ("unacked", 6)])
async def test_housekeeping_gets_no_plans(key, calls):
    exploration = await explore(lambda store: (store.send("SET", key, attempts=3), sets(store)))
    assert exploration.call_count == calls


@pytest.mark.parametrize(
    ("charges", "strict", "result"), [(0, False, "delayed"), (0, True, "violation"), (2, False, "violation")]
)
def test_a_parked_job_excuses_missing_work_but_no_second_charge(charges, strict, result):
    charge = Record("payments", "POST /charges", "", {"order": 1})
    data = [Record("redis", "db0", "unacked", {"tag": "task"}), *[charge] * charges]
    run = Run((), trace_module.Trace(), violation=FAILED, data=data, may_catch_up=bool(awaited_keys(data)))
    run.trace.hits["fault"] = None
    assert assess(run, Baseline([[charge]]), has_check=True, strict=strict).result == result


@pytest.mark.parametrize(("fault", "message"), [("eror", "did you mean"), ("duplicate:memcached", "has no duplicate")])
def test_a_bad_fault_in_a_file_is_reported_with_its_line(tmp_path, fault, message):
    path = tmp_path / "experiment.yaml"
    path.write_text(f"command: app\nexplore:\n  strict: true\n  faults: crash,duplicate:sqs,{fault}\n")
    with pytest.raises(TenfoldError, match=f"line 4: faults: .*{message}"):
        read_experiment(path, 0, Overrides())


async def test_a_fault_is_not_blamed_once_every_run_fails():
    runs = itertools.count()
    exploration = await explore(sets, lambda data: next(runs) < 4)
    assert (exploration.verdict, exploration.findings) == ("unknown", [])
    assert "files that it leaves" in exploration.reason


def celery_worker(*, records_before=False, records_after=False, extra_key=None):
    """Return a worker that takes a task, and abandons it if a request of another task fails meanwhile."""

    def program(store):
        store.send("BRPOP", "celery??3")
        if records_before:
            store.send("EXEC", "unacked unacked_index", shape="ZADD; HSET")
        try:
            store.send("SET", "other", 1)
        except ConnectionError:
            store.data.update([extra_key] if extra_key else [])
            return
        if records_after:
            store.send("EXEC", "unacked unacked_index", shape="ZADD; HSET")
        store.send("SET", "done", 1, attempts=3)

    return program


async def test_a_task_that_celery_loses_after_a_fault_elsewhere_is_no_finding():
    exploration = await explore(celery_worker(records_after=True), lambda data: data["done"])
    assert exploration.verdict == "ok"
    assert "Celery itself lost a task in 3 more" in exploration.reason


@pytest.mark.parametrize("worker", [{"records_before": True}, {}, {"records_after": True, "extra_key": "charge"}])
async def test_the_handover_excuses_no_recorded_task_no_worker_that_never_records_and_no_surplus(worker):
    assert (await explore(celery_worker(**worker), lambda data: data["done"])).verdict == "violation"
