"""The scheduler, the planner and the search together: what is tried, in which order, and what the verdict rests on."""

import asyncio
import itertools
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import pytest

from tenfold.cluster.errors import TenfoldError
from tenfold.extensions.explorer.explore.command.session import parse_shard
from tenfold.extensions.explorer.explore.command.sources import fingerprint
from tenfold.extensions.explorer.explore.explaining.accepted import read_accepted
from tenfold.extensions.explorer.explore.planning.agenda import Scope, Shard
from tenfold.extensions.explorer.explore.reporting.page import Replay
from tenfold.extensions.explorer.explore.reporting.reports import Report
from tenfold.extensions.explorer.explore.running import journal
from tenfold.extensions.explorer.explore.runs import Result
from tenfold.extensions.explorer.gating.pacing import Shortcut
from tenfold.extensions.explorer.gating.retries import FAILED_ATTEMPTS_MAX
from tenfold.extensions.explorer.runtime.experiment import Experiment, ExploreRules
from tenfold.extensions.explorer.runtime.experiment_file import Overrides, format_experiment, read_experiment
from tenfold.extensions.explorer.runtime.process_run import Failure, ProcessRun
from tenfold.extensions.explorer.runtime.selection import parse_selection
from tests.extensions.explorer.explore import programs
from tests.extensions.explorer.explore.world import Program, Rejected, explore, in_virtual_time, rules


def sets(count=5):
    async def command(client):
        for number in range(count):
            await client.set(f"key:{number}", 1)

    return command


def report_of(exploration, directory):
    report = Report("test", exploration, directory, [Replay(Path("finding.yaml"), "")] * len(exploration.findings))
    report.write_files()
    return report


def faults_of(program):
    """Return every fault that the runs of a program were given."""
    return [fault for plan, pacing in program.runs for fault in (*plan, *pacing.chain)]


# -- classes, rounds and reductions ------------------------------------------------------------------------------------


@pytest.mark.parametrize("jobs", [1, 3])
def test_a_thorough_search_runs_every_fault_at_every_request_by_itself(jobs):
    program = Program(sets())
    exploration = explore(program, jobs=jobs, thorough=True)
    assert (exploration.verdict, exploration.is_complete) == ("ok", True)
    assert exploration.reason == "nothing was found in 35 of 35 plans for 5 requests; the program gave up in 15"
    assert exploration.runs == 35 + len(exploration.clean)


def test_a_limit_of_judged_plans_ends_a_search_early():
    exploration = explore(Program(sets()), thorough=True, judged_plans_max=2)
    assert (exploration.verdict, exploration.coverage.judged, exploration.is_complete) == ("ok", 2, False)


def test_a_loop_gets_faults_at_the_first_second_and_last_call_of_each_class_in_that_order():
    program = Program(sets(20))
    exploration = explore(program, "lose-reply")
    # The first call has no predecessor, so it is a class of its own.
    assert [fault.point.occurrence for fault in faults_of(program)] == [1, 2, 3, 20]
    assert (exploration.is_complete, exploration.coverage.classes, exploration.coverage.classes_tried) == (True, 2, 2)
    assert "16 more are assumed to behave like one that ran (--thorough runs them)" in exploration.reason


def test_a_bug_at_one_value_of_a_loop_needs_a_thorough_search():
    async def command(client):
        for number in range(1, 10):
            await client.incr("n", 5 if number == 6 else 0)

    assert explore(command).verdict == "ok"
    (finding,) = explore(command, thorough=True).findings
    assert finding.summary == (
        "The sixth INCRBY of the command (redis: n 5) is applied twice when its reply is lost: "
        "redis:db0/n is 10 instead of 5."
    )


def test_the_call_after_a_flush_has_a_class_of_its_own():
    async def command(client):
        for number in range(1, 20):
            if number == 10:
                await client.set("flushed", 1)
            await client.incr("n", 5 if number == 10 else 0)

    assert explore(command).verdict == "differs"


def test_calls_of_a_class_that_end_differently_all_get_their_plans():
    async def command(client):
        for number in range(1, 10):
            client.attempts = 1 if number == 9 else 3
            await client.incr("n", 5 if number == 6 else 0)

    assert explore(command, "lose-reply").verdict == "differs"


def test_faults_that_retries_absorb_share_their_runs():
    async def command(client):
        for key in "abcdef":
            await client.set(key, 1)

    exploration = explore(command, "error")
    assert (exploration.coverage.tried, exploration.coverage.absorbed) == (6, 6)
    assert exploration.runs == len(exploration.clean) + 1


def test_a_chain_ends_at_the_fault_that_is_not_absorbed_and_blames_that_one():
    async def command(client):
        await client.set("a", 1)
        client.attempts = 1
        with suppress(ConnectionError):
            await client.set("b", 1)
        client.attempts = 3
        await client.set("c", 1)

    exploration = explore(command, "error")
    assert [[fault.point.shape.resource for fault in finding.plan] for finding in exploration.findings] == [["b"]]
    assert exploration.coverage.totals[Result.PASSED] == 2


def test_a_client_that_remembers_its_failures_is_caught_with_the_whole_chain():
    async def command(client):
        client.attempts, failures = 1, 0
        for key in "abc":
            try:
                await client.set(key, 1)
            except ConnectionError:
                failures += 1
                await client.set(key, 1)
        if failures < 3:  # A circuit breaker has opened otherwise.
            await client.get("a")
            await client.set("total", 3)

    (finding,) = explore(Program(command, check=lambda data: "total" in data.keys), "error").findings
    assert len(finding.plan) == 3


@pytest.mark.parametrize(
    ("has_call_ids", "thorough", "assumed"), [(True, False, 8), (False, False, 0), (True, True, 0)]
)
def test_rejections_that_a_library_retries_alike_run_once_at_each_call(has_call_ids, thorough, assumed):
    async def command(client):
        for key in "abcde":
            await client.set(key, 1)

    program = Program(command, has_call_ids=has_call_ids)
    exploration = explore(program, "error,throttle,lose-request", thorough=thorough, chains=False)
    assert exploration.coverage.totals[Result.ASSUMED] == assumed


def test_a_throttle_that_outlasts_the_retries_reaches_its_own_handler():
    async def command(client):
        await client.set("first", 1)
        try:
            await client.set("order", 1)
        except Rejected as rejection:
            if rejection.args != ("throttle",):
                raise

    (finding,) = explore(Program(command, has_call_ids=True)).findings
    assert (finding.plan[0].label, finding.cause.key) == ("throttle, all retries", "ignored-error")


def test_an_error_handler_gets_a_second_fault():
    async def command(client):
        await client.set("balance", 90)
        try:
            await client.set("ticket", 1)
        except ConnectionError:
            await client.set("ticket", 0)
            await client.incr("balance", 10)

    program = Program(command, check=lambda data: data.keys["balance"] + 10 * data.keys["ticket"] == 100)
    (finding,) = explore(program).findings
    assert [fault.point.shape.operation for fault in finding.plan] == ["SET", "INCRBY"]


@pytest.mark.parametrize(("attempts", "verdict"), [(FAILED_ATTEMPTS_MAX, "violation"), (FAILED_ATTEMPTS_MAX + 1, "ok")])
def test_all_retries_fail_up_to_a_limit(attempts, verdict):
    assert explore(Program(sets(1), attempts=attempts), strict=True).verdict == verdict


def test_points_hold_although_names_and_empty_polls_vary():
    names = map("".join, itertools.product("ghijklmn", repeat=3))
    polls = itertools.count()

    async def command(client):
        for _ in range(next(polls)):
            await client.move("jobs", "taken")
        await client.set(next(names), 1)

    coverage = explore(command).coverage
    assert coverage.tried == coverage.planned == 7


# -- order -------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("pair", [programs.counter, programs.cache_aside, programs.consumer, programs.credit])
def test_the_likely_bug_falls_within_the_first_plans(pair):
    exploration = explore(pair(naive=True), fail_fast=True)
    assert exploration.findings
    assert exploration.coverage.tried <= 4


def test_the_write_under_a_lock_is_stalled_before_the_lock_itself_gets_a_fault():
    async def worker(client):
        while not await client.set("lock", client.name, nx=True, ex="lease"):
            await client.pause(0.1)
        await client.set("n", (await client.get("n") or 0) + 1)
        await client.delete("lock")

    program = Program(workers={"worker.1": worker, "worker.2": worker}, check=lambda data: data.keys["n"] == 2)
    (finding,) = explore(program, "stall,race,throttle,lose-reply", fail_fast=True).findings
    assert finding.cause.key == "lock-outlived"
    assert {fault.point.shape.resource for fault in faults_of(program)} == {"n"}


def test_a_process_that_runs_nothing_during_a_hold_gets_its_other_races_last():
    async def command(client):
        for key in "abc":
            await client.set(key, await client.get(key) or 1)

    program = Program(command, has_tasks=True)
    explore(program, "race,error", chains=False)
    kinds = [fault.action.kind for fault in faults_of(program)]
    assert kinds == ["race", *["error"] * 6, *["race"] * 5]


def test_a_replay_fixes_the_order_of_a_race_although_the_rival_has_become_slower():
    delays = {"late": 0.2}

    async def early(client):
        await client.set("n", (await client.get("n") or 0) + 1)

    async def late(client):
        await client.pause(delays["late"])
        await early(client)

    async def command(client):
        await asyncio.gather(early(client), late(client))

    program = Program(command, check=lambda data: data.keys["n"] == 2, has_tasks=True)
    exploration = explore(program, "race", fail_fast=True)
    (fault,) = exploration.findings[0].plan
    assert [(point.shape.operation, point.occurrence) for point in fault.order] == [
        ("GET", 1),
        ("GET", 2),
        ("SET", 2),
        ("SET", 1),
    ]
    delays["late"] = 3.0
    pacing = program.runs[-1][1]
    unordered = replace(fault, order=())
    assert in_virtual_time(program.run((fault,), pacing)).violation
    assert not in_virtual_time(program.run((unordered,), pacing)).violation


# -- what ok rests on --------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("program", "options", "reason"),
    [
        (Program(lambda client: client.pause(0)), {}, "sent no request"),
        (Program(sets(), check=lambda data: False), {}, "fails by itself"),
        (Program(sets()), {"faults": "duplicate"}, "apply to none"),
        (Program(sets()), {"budget_s": 0}, "the budget ended"),
        (Program(sets(), attempts=1), {}, "gave up in all 16 plans that were tried; add --invariant"),
    ],
)
def test_nothing_is_ok_without_a_judged_plan(program, options, reason):
    exploration = explore(program, **options)
    assert (exploration.verdict, exploration.exit_code) == ("unknown", 2)
    assert reason in exploration.reason


def test_an_invariant_judges_the_runs_in_which_the_program_gave_up():
    assert explore(Program(sets(), attempts=1, invariant=lambda data: True), "error").verdict == "ok"


def test_a_search_that_runs_out_of_time_is_headed_incomplete(tmp_path):
    async def command(client):
        await client.pause(10)
        for key in "abc":
            await client.set(key, 1)

    exploration = explore(command, "lose-reply", budget_s=35)
    report = report_of(exploration, tmp_path)
    assert (exploration.exit_code, report.document()["verdict"], report.document()["complete"]) == (2, "unknown", False)
    assert report.summary().splitlines()[0] == (
        "incomplete: the budget ended with 2 plans left, which need about 20 s more. "
        "These requests were never disturbed: SET b of command; SET c of command"
    )
    assert "Incomplete" in (tmp_path / "report.html").read_text()


@pytest.mark.parametrize(
    ("budget_s", "closing_line"),
    [
        (5, "incomplete: no plan was tried, because the budget ended"),
        (35, "incomplete: nothing was found in 1 of 4 plans for 4 requests; the budget ended first"),
        (45, "report: "),
    ],
    ids=["clean runs", "round 1", "round 2"],
)
def test_the_last_line_says_incomplete_unless_round_1_has_ended(tmp_path, budget_s, closing_line):
    async def command(client):
        await client.pause(10)
        await sets(4)(client)

    exploration = explore(command, "lose-reply", budget_s=budget_s)
    summary = report_of(exploration, tmp_path).summary()
    assert not exploration.is_complete
    assert summary.splitlines()[-1].startswith(closing_line)
    assert ("verdict: ok" in summary) == (exploration.exit_code == 0) == (budget_s == 45)


def test_a_search_that_must_be_complete_is_unknown_in_round_2():
    async def command(client):
        await client.pause(10)
        await sets(4)(client)

    assert explore(command, "lose-reply", budget_s=45, requires_complete=True).exit_code == 2


def timed_exploration(program, faults, **options):
    """Return an exploration, and the virtual time at which its last run had ended or was cancelled."""
    run, ends_s = program.run, []

    async def timed_run(plan, pacing):
        start_s = asyncio.get_running_loop().time()
        try:
            return await run(plan, pacing)
        finally:
            ends_s.append(sum(ends_s[-1:]) + asyncio.get_running_loop().time() - start_s)

    program.run = timed_run
    return explore(program, faults, **options), ends_s[-1]


def slow_increment(seconds, check=None):
    async def command(client):
        await client.pause(seconds)
        await client.incr("n")

    return Program(command, check=check)


def test_the_budget_ends_the_clean_runs():
    exploration, end_s = timed_exploration(slow_increment(100), "lose-reply", budget_s=120)
    assert (exploration.verdict, exploration.is_complete, round(end_s)) == ("unknown", False, 132)
    assert "the budget ended during the runs without faults" in exploration.reason


@pytest.mark.parametrize(("budget_s", "runs"), [(120, 1), (160, 2)], ids=["repeat", "clean run"])
def test_a_failed_check_is_reported_although_the_budget_ends_its_confirmation(budget_s, runs):
    program = slow_increment(40, check=lambda data: data.keys["n"] == 1)
    exploration, end_s = timed_exploration(program, "lose-reply", budget_s=budget_s)
    (finding,) = exploration.findings
    assert (exploration.verdict, finding.runs, finding.failures, round(end_s)) == (
        "violation",
        runs,
        runs,
        round(budget_s * 1.1),
    )
    assert any("before further runs could confirm" in note for note in exploration.notes.values())


def test_a_difference_that_the_budget_leaves_unconfirmed_rules_out_ok():
    async def command(client):
        await client.pause(30)
        await client.set("first", 1)
        await client.incr("n")

    exploration = explore(command, "lose-reply", budget_s=150, chains=False)
    assert (exploration.coverage.judged, exploration.findings, exploration.verdict) == (1, [], "unknown")
    assert exploration.reason.startswith("the budget ended before this could be confirmed: after lose-reply at INCRBY")


def test_the_failure_of_a_chain_is_reported_although_the_budget_ends_the_search_for_its_fault():
    async def command(client):
        await client.pause(40)
        await client.set("a", 1)
        client.attempts = 1
        with suppress(ConnectionError):
            await client.set("b", 1)

    (finding,) = explore(Program(command, check=lambda data: "b" in data.keys), "error", budget_s=120).findings
    assert [fault.point.shape.resource for fault in finding.plan] == ["a", "b"]


def test_a_check_that_failed_once_under_a_fault_is_no_finding_but_rules_out_ok():
    runs = itertools.count()
    exploration = explore(Program(sets(), check=lambda data: next(runs) != 2))
    assert (exploration.verdict, exploration.findings) == ("unknown", [])
    assert exploration.reason.startswith("this happened in 1 of 5 runs")


@pytest.mark.parametrize(("hang_count", "verdict"), [(1, "ok"), (2, "violation")])
def test_a_hang_is_a_finding_only_if_it_repeats(hang_count, verdict):
    faulty_runs = itertools.count()

    class Hanging(Program):
        async def run(self, plan, pacing):
            run = await super().run(plan, pacing)
            if plan and next(faulty_runs) < hang_count:
                run.violation = Failure(ProcessRun("command", "", 0, 0, "timed out", None), "the command timed out")
            return run

    exploration = explore(Hanging(sets()), "lose-reply")
    assert exploration.verdict == verdict
    assert any("so it is no finding" in note for note in exploration.notes.values()) is (verdict == "ok")


@pytest.mark.parametrize("failing", [{0}, {1}, {1, 2}, {2, 7}, {2, 3, 4}, set(range(4, 100))])
def test_a_check_that_fails_in_any_run_without_a_fault_gives_unknown(failing):
    runs = itertools.count()
    exploration = explore(Program(sets(), check=lambda data: next(runs) not in failing))
    assert (exploration.verdict, exploration.findings) == ("unknown", [])
    assert "the program fails by itself" in exploration.reason


@pytest.mark.parametrize(("naive", "verdict"), [(True, "violation"), (False, "unknown")])
def test_a_race_that_fails_a_clean_run_becomes_a_finding_or_rules_out_ok(naive, verdict):
    async def add(client, delay_s, is_naive):
        await client.pause(delay_s)
        await (client.set("n", (await client.get("n") or 0) + 1) if is_naive else client.incr("n"))

    def worker(delay_s):
        def start(client):
            is_unlucky = len(program.runs) == 1
            return add(client, 0 if is_unlucky else delay_s, naive or is_unlucky)

        return start

    program = Program(workers={"worker.1": worker(0), "worker.2": worker(0.2)}, check=lambda data: data.keys["n"] == 2)
    exploration = explore(program, "race")
    assert (exploration.verdict, "two clients both wrote after GET n" in exploration.reason) == (verdict, not naive)
    assert {fault.action.kind for fault in faults_of(program)} == {"race"}


def test_each_cause_has_one_finding():
    async def command(client):
        for key in "xyxyxy":
            await client.incr(key)

    assert [finding.plan[0].point.shape.resource for finding in explore(command).findings] == ["x", "y"]


# -- shortcuts ---------------------------------------------------------------------------------------------------------


def test_plans_take_all_shortcuts_and_a_finding_is_confirmed_with_the_real_setup_and_back_off():
    program = programs.credit(naive=True)
    explore(program, "lose-reply")
    first, *_, confirming = (pacing.shortcuts for plan, pacing in program.runs if plan)
    assert program.runs[0][1].shortcuts == set()
    assert (first, confirming) == (set(Shortcut), {Shortcut.PRELOAD})


@pytest.mark.parametrize("culprit", [Shortcut.PRELOAD, Shortcut.SNAPSHOT])
@pytest.mark.parametrize("check", [None, lambda data: data.keys["a"] == 1])
def test_a_shortcut_that_changes_a_clean_run_is_dropped(culprit, check):
    async def command(client):
        await client.set("a", 2 if culprit in client.world.pacing.shortcuts else 1)

    program = Program(command, check=check)
    exploration = explore(program, "lose-reply")
    assert (exploration.verdict, rules(exploration)) == ("ok", {"caused-by-shortcut"})
    assert program.runs[-1][1].shortcuts == set(Shortcut) - {culprit}


@pytest.mark.parametrize("forks_share_generator", [True, False])
@pytest.mark.parametrize("check", [None, lambda data: True])
def test_preloading_is_dropped_if_a_random_id_is_the_same_in_every_fork(forks_share_generator, check):
    fresh_ids = itertools.count(700_000_000)

    async def command(client):
        is_shared = forks_share_generator and Shortcut.PRELOAD in client.world.pacing.shortcuts
        await client.set("payment", 123_456_789 if is_shared else next(fresh_ids))

    program = Program(command, check=check)
    explore(program, "lose-reply")
    assert (Shortcut.PRELOAD in program.runs[-1][1].shortcuts) != forks_share_generator


# -- resuming, shards and history --------------------------------------------------------------------------------------


def slow(keys):
    async def command(client):
        await client.pause(10)
        for key in keys:
            await (client.incr if key == "bug" else client.set)(key, 1)

    return Program(command)


def explore_with_journal(program, directory, resumed=None, **options):
    directory.mkdir()
    header = journal.Header(journal.FORMAT, "test", None, len(list(directory.parent.iterdir())))
    exploration = explore(program, journal=journal.Journal(directory, header, resumed), **options)
    return exploration, journal.read_journal(directory)


def test_resumed_searches_add_up_to_a_whole_one_without_running_a_plan_twice(tmp_path):
    whole = explore(slow("abc"), chains=False)
    program, entries = slow("abc"), None
    for number in itertools.count():
        part, (_, entries) = explore_with_journal(program, tmp_path / str(number), entries, budget_s=80, chains=False)
        if part.is_complete:
            break
    assert number > 1
    assert (part.reason, part.gave_up, part.excused.keys()) == (whole.reason, whole.gave_up, whole.excused.keys())
    assert len(faults_of(program)) == len(set(faults_of(program))) == whole.coverage.tried


def test_short_searches_begin_with_earlier_findings_and_rotate_through_the_other_plans(tmp_path):
    earlier, firsts = [], []
    for number in range(4):
        program = slow(["a", "bug", "c", "d"])
        scope = Scope(last_tried=journal.last_tried(earlier))
        options = {"faults": "lose-reply", "budget_s": 35 if number < 2 else 65, "scope": scope}
        earlier.append(explore_with_journal(program, tmp_path / str(number), **options)[1])
        firsts.append(list(dict.fromkeys(fault.point.shape.resource for fault in faults_of(program))))
    assert firsts == [["a"], ["bug"], ["bug", "c"], ["bug", "d"]]


def test_a_budget_that_was_enough_for_round_1_stays_enough_when_plans_rotate(tmp_path):
    async def command(client):
        await client.pause(10)
        await sets(4)(client)

    options = {"faults": "lose-reply", "budget_s": 45}
    first, earlier = explore_with_journal(Program(command), tmp_path / "1", **options)
    second = explore(command, scope=Scope(last_tried=journal.last_tried([earlier])), **options)
    assert (first.verdict, second.verdict, second.is_complete) == ("ok", "ok", False)


@pytest.mark.parametrize(
    ("path", "holds"),
    [("app.py", False), ("lib/new.py", False), ("orders.csv", False), ("result.json", True), ("out/x.py", True)],
)
def test_results_are_reused_unless_the_program_or_its_input_has_changed(tmp_path, path, holds):
    for name in ("app.py", "orders.csv", "out/report.html", "out/report.json"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text("1")
    (tmp_path / "result.json").touch()
    experiment = Experiment("test", tmp_path, 1, command="python app.py")
    before = fingerprint(experiment)
    (tmp_path / path).parent.mkdir(exist_ok=True)
    (tmp_path / path).write_text("2")
    assert before.still_holds(fingerprint(replace(experiment, seed=2))) == holds
    assert not before.still_holds(fingerprint(replace(experiment, check="true")))


def test_shards_divide_the_plans():
    whole, *parts = (slow("abcdef") for _ in range(4))
    explore(whole, chains=False)
    for number, part in enumerate(parts, 1):
        explore(part, scope=Scope(shard=Shard(number, 3)), chains=False)
    assert all(map(faults_of, parts))
    assert sorted(map(repr, itertools.chain(*map(faults_of, parts)))) == sorted(map(repr, faults_of(whole)))


def test_a_shard_without_plans_says_so():
    reasons = [explore(slow("a"), "lose-reply", scope=Scope(shard=Shard(number, 2))).reason for number in (1, 2)]
    assert sum("this shard has none of the program's 1 plan" in reason for reason in reasons) == 1


@pytest.mark.parametrize("text", ["0/3", "4/3", "1", "a/b", "1/2000", "-1/2", "１/２"])
def test_a_bad_shard_is_refused(text):
    with pytest.raises(TenfoldError, match="shard: must be I/N"):
        parse_shard(text)


def test_a_journal_survives_a_cut_line_and_anything_else_is_refused(tmp_path):
    _, (_, entries) = explore_with_journal(slow("a"), tmp_path / "run")
    path = tmp_path / "run" / journal.FILE_NAME
    path.write_bytes(path.read_bytes()[:-9])
    assert len(journal.read_journal(path.parent).entries) == len(entries) - 1
    path.write_text("{}")
    for directory, message in ((path.parent, "is not the journal"), (tmp_path, "cannot be read")):
        with pytest.raises(TenfoldError, match=message):
            journal.read_journal(directory)


# -- files -------------------------------------------------------------------------------------------------------------


def test_the_programs_data_stays_text_in_reports_and_replay_files(tmp_path):
    key = "<img src=x>\x1b[31m: {y}"
    exploration = explore(programs.counter(True, programs.Terms(first=key)), "race")
    report = report_of(exploration, tmp_path)
    assert "<img" not in (tmp_path / "report.html").read_text()
    assert "&lt;img src=x&gt;" in (tmp_path / "report.html").read_text()
    assert "\x1b" not in report.summary()

    exploration = explore(Program(lambda client: asyncio.gather(client.incr(key), client.get(key))), "lose-reply")
    (fault,) = exploration.findings[0].plan
    plan = (replace(fault, order=(fault.point,)),)
    experiment = Experiment("test", tmp_path, 1, command="true", plan=plan, explore=ExploreRules(True, ignore=("a*",)))
    (tmp_path / "finding.yaml").write_text(format_experiment(experiment, tmp_path))
    read = read_experiment(tmp_path / "finding.yaml", 0, Overrides())
    assert (read, read.plan[0].order) == (experiment, (fault.point,))


@pytest.mark.parametrize(
    ("faults", "message"),
    [("lose-repl", "did you mean"), ("partition", "chaos test"), ("error:sq", "sqs"), ("crash", "--rerun"), ("", "''")],
)
def test_a_fault_that_cannot_be_explored_is_refused(faults, message):
    with pytest.raises(TenfoldError, match=message):
        parse_selection(faults, ["command"], ())


@pytest.mark.parametrize(("fault", "message"), [("eror", "did you mean"), ("duplicate:memcached", "has no duplicate")])
def test_a_bad_fault_in_a_file_is_reported_with_its_line(tmp_path, fault, message):
    path = tmp_path / "experiment.yaml"
    path.write_text(f"command: app\nexplore:\n  strict: true\n  faults: crash,duplicate:sqs,{fault}\n")
    with pytest.raises(TenfoldError, match=f"line 4: faults: .*{message}"):
        read_experiment(path, 0, Overrides())


def test_an_accepted_finding_does_not_count_and_hides_no_other(tmp_path):
    async def small(client):
        await client.incr("hits")

    async def grown(client):
        await client.set("first", 1)
        await small(client)
        await client.incr("money")

    def check(data):
        return set(data.keys.values()) == {1}

    (finding,) = explore(Program(small, check=check)).findings
    assert finding.ids == ["884ad4b463"], "users have committed this id"
    path = tmp_path / "accepted.txt"
    path.write_text(f"# Known\n{finding.ids[0]}  # only statistics\n")
    again = explore(Program(small, check=check), accepted=read_accepted(path))
    assert (again.verdict, list(again.accepted)) == ("ok", finding.ids)
    (new,) = explore(Program(grown, check=check), accepted=read_accepted(path), fail_fast=True).findings
    assert "money" in new.summary

    path.write_text(f"\n{finding.ids[0]} only statistics\n")
    with pytest.raises(TenfoldError, match="line 2: 'only' is not an id"):
        read_accepted(path)


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "latin-1"])
def test_accepted_ids_are_read_as_editors_save_them_and_as_reports_print_them(tmp_path, encoding):
    path = tmp_path / "accepted.txt"
    path.write_bytes("00000000AB  # caf\u00e9\r\n  ids:    0123456789 abcdefabcd\r\n".encode(encoding))
    assert read_accepted(path) == {"00000000ab", "0123456789", "abcdefabcd"}
