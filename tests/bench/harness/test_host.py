"""A benchmark warns if other programs keep the host busy, and only then."""

import json

import pytest

from tenfold.bench.harness.folders import read_run
from tenfold.bench.harness.host import WINDOWS_MAX, check_host
from tenfold.bench.harness.report import Report
from tenfold.bench.studies.diff.differences import compare_runs
from tenfold.chaos.base.report.document import Document
from tenfold.chaos.base.report.page import Heading
from tenfold.client.cli.output import Output
from tests.bench.busy_host import set_other_programs

WARNING = "other programs took 90%"


@pytest.mark.parametrize(
    ("shares", "is_virtual_time", "warns"),
    [
        ([0.9], False, True),
        ([*[0.9] * WINDOWS_MAX, 0.0], False, True),
        ([0.0, 0.9], False, True),
        ([0.9, 0.9, 0.0, 0.9, 0.1], False, False),
        ([0.0, 0.9], True, False),
    ],
    ids=["throughout", "only before", "only after", "in bursts", "in virtual time"],
)
def test_a_busy_host_is_named_in_every_form_of_the_report(
    shares, is_virtual_time, warns, monkeypatch, tmp_path, capsys
):
    content = Document(Heading("", "Trial", "good", "It ran.", [], []), [])
    set_other_programs(monkeypatch, *shares)
    report = Report("trial", {"rate": 1}, content, is_virtual_time=is_virtual_time)
    report.publish(Output(json_wanted=True), tmp_path, check_host())
    document, notes = capsys.readouterr()
    assert (json.loads(document)["other_programs_cpu"] == 0.9) == warns
    run = read_run(tmp_path / "trial.json")
    assert [point.metric for point in run.points] == ["rate"]
    texts = [notes, " ".join(compare_runs(run, run).warnings)]
    texts += [(tmp_path / name).read_text() for name in ("trial.txt", "trial.html")]
    assert [WARNING in text for text in texts] == [warns] * 4
