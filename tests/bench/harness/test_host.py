"""A benchmark warns if other programs keep the host busy, and only then."""

import json
import os
import tempfile

import pytest

from tenfold import compose
from tenfold.bench.harness import data_disk
from tenfold.bench.harness.folders import read_run
from tenfold.bench.harness.host import WINDOWS_MAX, check_host
from tenfold.bench.harness.report import Report
from tenfold.bench.harness.targets import Target
from tenfold.bench.studies.diff.differences import compare_runs
from tenfold.bench.studies.diff.page import build_document
from tenfold.bench.studies.replication import command as replication
from tenfold.chaos.base.report.document import Document
from tenfold.chaos.base.report.page import Heading
from tenfold.client.cli.output import Failure, Output, run_app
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


@pytest.mark.parametrize(("share", "missed"), [(0.0, "wait; early leases"), (0.9, "early leases")])
def test_a_busy_host_leaves_timed_targets_and_differences_unrated(share, missed, monkeypatch, tmp_path):
    def publish(folder, wait_ms):
        wait = Target("wait", "ms", 100, False, wait_ms)
        targets = [wait, Target("early leases", "leases", 1, False, 1, is_timed=False)]
        with pytest.raises(Failure, match=f"^targets not met: {missed}$"):
            Report("trial", {}, [], targets=targets).publish(Output(json_wanted=True), folder)
        return read_run(folder / "trial.json")

    set_other_programs(monkeypatch, share)
    diff = compare_runs(publish(tmp_path / "a", 200), publish(tmp_path / "b", 900))
    assert ("looks worse" in build_document(diff).to_text()) == (not share)


@pytest.fixture
def temporary_folder_in_memory(monkeypatch):
    monkeypatch.setenv("TMPDIR", "/dev/shm")
    monkeypatch.setattr(tempfile, "tempdir", "/dev/shm")


@pytest.mark.long
def test_a_benchmark_moves_its_data_out_of_memory(temporary_folder_in_memory, monkeypatch, tmp_path):
    folders = []

    async def run_plan(plan):
        folders.extend([tempfile.gettempdir(), os.environ["TMPDIR"]])
        raise replication.WrongDataError("enough")

    monkeypatch.setattr(replication, "run_plan", run_plan)
    arguments = ["bench", "replication", "--quick", "--out", str(tmp_path)]
    assert run_app(compose(arguments), arguments) == 1
    assert folders == [data_disk.LASTING_FOLDER] * 2 and tempfile.gettempdir() == "/dev/shm"


def test_data_that_stayed_in_memory_is_recorded_with_a_warning(temporary_folder_in_memory, tmp_path):
    Report("trial", {"rate": 1}, []).publish(Output(json_wanted=True), tmp_path)
    assert read_run(tmp_path / "trial.json").description.machine["file_system"] == "tmpfs"
    assert "the data was on a tmpfs" in (tmp_path / "trial.txt").read_text()
