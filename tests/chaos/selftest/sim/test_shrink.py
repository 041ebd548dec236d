"""Shrinking a failing run, writing it as a case file, and replaying it exactly."""

import json

import msgspec
import pytest

from tenfold import __version__
from tenfold.chaos.nemesis.entry import Entry
from tenfold.chaos.selftest.sim import case as cases
from tenfold.chaos.selftest.sim.case import Case, ExpectedOutcome
from tenfold.chaos.selftest.sim.commands.report import RunReport
from tenfold.chaos.selftest.sim.faults.schedule import draw_schedule
from tenfold.chaos.selftest.sim.faults.toolkit import Fault
from tenfold.chaos.selftest.sim.oracles.failures import FailureKind
from tenfold.chaos.selftest.sim.run import Options, SeedResult
from tenfold.chaos.selftest.sim.shrink import NothingToShrink, Shrinker
from tenfold.cluster.errors import TenfoldError

FAULTS_MAX = 5


def result_with(verdict, virtual_s=60.0, reason="why", kind=FailureKind.TWO_VOTES):
    return SeedResult(
        1, verdict, "", 0, 0, virtual_s, 0.1, reasons=[reason] if verdict != "ok" else [], failure_kind=kind
    )


def kills(count):
    return tuple(Fault(float(second), "kill", 0.1, (0.0, 0.0, 0.0)) for second in range(1, count + 1))


class FakeRun:
    """Fails if the schedule has the `needed` faults and the run has enough time and clients."""

    def __init__(self, needed, duration_s=0.0, clients=1, ends_s=1000.0):
        self.needed, self.duration_s, self.clients, self.ends_s = needed, duration_s, clients, ends_s
        self.runs = 0

    def __call__(self, case):
        self.runs += 1
        options = case.options
        present = {fault.at_s for fault in case.faults}
        failing = self.needed <= present and options.duration_s >= self.duration_s and options.clients >= self.clients
        return result_with("violation", min(self.ends_s, options.duration_s + 5)) if failing else result_with("ok")


def shrink(run, faults=40, tries=1000):
    case = Case(Options(seed=1, duration_s=60.0, schedule=kills(faults)))
    return Shrinker(case, lambda message: None, tries, run).run().options


@pytest.mark.parametrize(
    "needed", [set(), {1.0}, {40.0}, {3.0, 37.0}, {1.0, 2.0, 20.0, 40.0}, {5.0, 6.0, 7.0, 8.0, 9.0}]
)
def test_only_the_needed_faults_remain(needed):
    run = FakeRun(needed)
    assert {fault.at_s for fault in shrink(run).schedule or ()} == needed
    assert run.runs < 150


def test_a_timeline_is_shrunk_with_the_random_faults(tmp_path):
    timeline = tuple(Entry("pause", "n1", at_s, 1.0) for at_s in (0.5, 2.5, 50.5))
    case = Case(Options(seed=1, schedule=kills(4), timeline=timeline))
    smallest = Shrinker(case, lambda message: None, 100, FakeRun({2.5, 3.0})).run()
    assert smallest.faults == (kills(4)[2], timeline[1])
    assert "2 faults:\n    2.500 s  pause:n1 for 1 s\n" in cases.format_case(smallest, tmp_path)


def test_one_fault_is_counted_in_the_singular(tmp_path, capsys):
    lines = []
    smallest = Shrinker(Case(Options(seed=1, schedule=kills(4))), lines.append, 100, FakeRun({3.0})).run()
    report = RunReport()
    report.add(smallest, msgspec.structs.replace(result_with("ok"), faults=1))
    for text in ("\n".join(lines), cases.format_case(smallest, tmp_path), capsys.readouterr().err, report.summary()):
        assert "1 fault" in text and "1 faults" not in text and "1 clients" not in text


def test_a_case_with_an_unknown_fault_in_its_timeline_is_refused(tmp_path):
    cases.write(Case(Options(seed=1, timeline=(Entry("flood"),))), tmp_path / "case.json")
    with pytest.raises(TenfoldError, match="unknown fault 'flood'"):
        cases.read(tmp_path / "case.json")


def test_time_and_clients_are_cut_too():
    options = shrink(FakeRun({3.0}, duration_s=11.0, clients=2))
    assert 11.0 <= options.duration_s < 20.0 and options.clients == 2
    assert shrink(FakeRun({3.0}, ends_s=7.3)).duration_s <= 8.0


def test_a_format_1_case_file_can_be_read(tmp_path):
    options = {"duration_s": 4.0, "nodes": 0, "shards": 0, "clients": 8, "rate_per_s": 0, "kinds": ["kill", "move-all"]}
    fault = {"at_s": 1.0, "kind": "at-change", "for_s": 0.5, "draws": (0.1, 0.2, 0.3)}
    more = {"shipped_limits": False, "workload": "lock"}
    document = {
        "format": 1,
        "seed": 7,
        "options": options | more,
        "schedule": [fault],
        "bug": "votes-twice",
        "expected": None,
    }
    (tmp_path / "case.json").write_text(json.dumps(document))
    case = cases.read(tmp_path / "case.json")
    assert (case.bug, case.options.workload, case.options.schedule) == (
        "votes-twice",
        "lock",
        (Fault(*fault.values()),),
    )


@pytest.mark.parametrize(
    "other",
    [result_with("never-converged"), result_with("violation", reason="two votes", kind=FailureKind.NOT_LINEARIZABLE)],
    ids=lambda r: r.verdict,
)
def test_another_verdict_or_kind_is_not_the_same_failure_even_in_the_same_words(other):
    def run(case):
        return result_with("violation", reason="two votes") if len(case.options.schedule or ()) == 4 else other

    smallest = Shrinker(Case(Options(seed=1, schedule=kills(4))), lambda message: None, 100, run).run()
    assert len(smallest.options.schedule or ()) == 4
    assert smallest.expected == ExpectedOutcome("violation", "two votes", "", __version__, cases.PYTHON_VERSION)


def test_a_good_run_has_nothing_to_shrink_and_tries_are_bounded():
    with pytest.raises(NothingToShrink):
        shrink(FakeRun({1000.0}))
    run = FakeRun({3.0, 37.0})
    shrink(run, tries=4)
    assert run.runs == 4


def test_a_case_is_written_and_read(tmp_path):
    options = Options(seed=7, duration_s=12.5, nodes=5, schedule=tuple(draw_schedule(7, 12.0)))
    case = Case(options, "votes-twice", ExpectedOutcome("violation", "two votes", "abc"))
    path = tmp_path / "some" / "case.json"
    cases.write(case, path)
    assert cases.read(path) == case
    document = json.loads(path.read_text())
    assert document["format"] == 1 and document["seed"] == 7 and document["schedule"][0]["kind"]
    for malformed in (
        {**document, "format": 2},
        {**document, "schedule": [{"at_s": 1, "kind": "no such", "for_s": 1, "draws": [0, 0, 0]}]},
        {**document, "more": 1},
    ):
        path.write_text(json.dumps(malformed))
        with pytest.raises(TenfoldError, match="case"):
            cases.read(path)


@pytest.mark.extended
def test_a_seeded_bug_shrinks_to_a_few_faults(tmp_path):
    """The written case also fails with the same trace. Seed 2 is tried first because it once found the bug."""
    small = Options(seed=0, duration_s=4.0, nodes=3, shards=1, clients=2)
    runs = (Case(msgspec.structs.replace(small, seed=seed), "never-steps-down") for seed in (2, *range(1, 40)))
    failing = next(case for case in runs if case.run().verdict == "violation")
    smallest = Shrinker(failing, lambda message: None, 25).run()
    assert len(smallest.options.schedule or ()) <= FAULTS_MAX
    cases.write(smallest, tmp_path / "case.json")
    assert cases.expected_from(cases.read(tmp_path / "case.json").run()) == smallest.expected
