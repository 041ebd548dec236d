"""An outage of the cluster in the reports of `chaos test`."""

import msgspec

from tenfold.chaos.programs.chaos_test.cluster_outage import find_longest_outage
from tenfold.chaos.programs.chaos_test.injector import FaultRecord
from tenfold.chaos.programs.chaos_test.outcome import Outcome
from tenfold.chaos.programs.chaos_test.reports import Report
from tenfold.chaos.programs.chaos_test.sample_series import traffic_series
from tenfold.chaos.programs.runtime.experiment import Experiment, Fault
from tests.chaos.base.report.reports import SAMPLES, START_S, ReportReader


def test_the_summary_and_the_headline_name_the_outage_and_do_not_claim_that_no_request_was_hit(tmp_path):
    kill = Fault("kill", "n1")
    record = FaultRecord(kill, kill, "n1", START_S + 1.9, START_S + 3, nodes=("n1",))
    outcome = Outcome(Experiment("shop", tmp_path, 1), START_S, START_S + 9, [record], samples=SAMPLES)
    report = Report(outcome, tmp_path, "repeat")
    report.write_files()
    headline = ReportReader(tmp_path / "report.html").text.partition("Chaos test of")[0]
    for text in (report.summary(), headline):
        assert "longest outage began at 2.0 s: shard 1 had no leader for 1.5 s" in text
    assert "hit 0" not in report.summary() and report.document()["longest_outage_s"] == 1.5


def test_a_missed_poll_apart_from_all_faults_is_no_outage():
    assert find_longest_outage(SAMPLES, START_S, [(START_S + 5, START_S + 6)]) is None


def test_the_latency_has_a_gap_where_nothing_was_answered():
    samples = [SAMPLES[0], msgspec.structs.replace(SAMPLES[1], protocols=()), SAMPLES[2]]
    _, [latency] = traffic_series(samples, START_S)
    assert [value for _, value in latency.points] == [0.01, None, 0.01]
