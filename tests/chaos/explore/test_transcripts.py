"""Recorded runs of the benchmark's programs give the same decisions, verdicts, ids and causes without any process."""

from dataclasses import replace

import pytest

from tenfold.chaos.explore.comparison import Baseline
from tenfold.chaos.explore.evidence import CleanTraces
from tenfold.chaos.explore.findings import Finding
from tenfold.chaos.explore.judge import Criteria, Knowledge, assess
from tenfold.chaos.explore.planner import Planner
from tenfold.chaos.explore.runs import FINDINGS, Result
from tests.chaos.explore import transcripts

# The id of each first finding, its cause, and whether the comparison finds it without the check.
EXPECTED = {}


def replayed(name, version):
    """Return what the clean runs of one version show, and its runs with faults."""
    document = transcripts.read(name)
    runs = list(map(transcripts.replay, document[version]))
    clean = [run for run in runs if not run.plan]
    baseline = Baseline([run.data for run in clean], now_s=document["now_s"])
    return Knowledge(CleanTraces([run.trace for run in clean]), baseline), [run for run in runs if run.plan]


def test_every_transcript_is_replayed():
    assert sorted(path.name for path in transcripts.FOLDER.iterdir()) == [
        f"{name}.json.gz" for name in sorted(EXPECTED)
    ]


@pytest.mark.parametrize("name", EXPECTED)
def test_the_bug_of_a_naive_program_is_planned_found_and_explained(name):
    knowledge, runs = replayed(name, "naive")
    assessment = assess(runs[-1], knowledge, Criteria(has_check=True))
    assert assessment.result is Result.VIOLATION
    finding = Finding(assessment, knowledge.clean)
    unchecked = assess(replace(runs[-1], violation=None), knowledge, Criteria())
    assert (*finding.ids, finding.cause.key, unchecked.result is Result.DIFFERS) == EXPECTED[name]

    selection = transcripts.settings_of(transcripts.experiment_of(name, is_naive=True)).selection
    planned = [candidate.plan[0] for candidate in Planner(knowledge.clean, selection).single_faults()]
    assert replace(finding.plan[0], fails_retries=False) in planned


@pytest.mark.parametrize("name", EXPECTED)
def test_the_correct_program_withstands_such_faults(name):
    knowledge, runs = replayed(name, "correct")
    assert any(run.trace.hits for run in runs)
    assert not any(assess(run, knowledge, Criteria(has_check=True)).result in FINDINGS for run in runs)
