"""Recorded runs of the benchmark's programs give the same decisions, verdicts, ids and causes without any process."""

from dataclasses import replace

import pytest

from tenfold.extensions.explorer.explore.comparison import Baseline
from tenfold.extensions.explorer.explore.evidence import CleanTraces
from tenfold.extensions.explorer.explore.explaining.findings import Finding
from tenfold.extensions.explorer.explore.judging.judge import Criteria, Knowledge, assess
from tenfold.extensions.explorer.explore.planning.planner import Planner
from tenfold.extensions.explorer.explore.runs import FINDINGS, Result
from tests.extensions.explorer.explore import transcripts

# The id that release 0.4.0 gave each first finding, its cause, and whether the comparison finds it without the check.
EXPECTED = {
    "broken_download": ("58ff0ea1d0", "restarted-read", True),
    "conflict_means_exists": ("894513e8d7", "ignored-error", True),
    "crash_gap": ("95980ab5fb", "early-acknowledgement", True),
    "early_alias_switch": ("087cc7e765", "dual-write", True),
    "early_offset": ("b880573fc0", "early-acknowledgement", True),
    "finally_acknowledged": ("b3baa7943a", "early-acknowledgement", True),
    "first_hit_race": ("0a46d93734", "lost-update", True),
    "first_page": ("713abce28b", "ignored-partial-result", True),
    "forgotten_counter": ("9b6446933b", "unknown", True),
    "forgotten_session": ("8f57b53a65", "non-idempotent-retry", True),
    "fresh_payment_id": ("82d71ab28b", "non-idempotent-retry", True),
    "last_message_wins": ("751e738384", "assumed-order", True),
    "no_timeout": ("e6302904bf", "unknown", False),
    "on_call_skew": ("8a2ebf8804", "check-then-act", True),
    "outlived_lock": ("f7e447a14d", "lock-outlived", True),
    "restarted_cursor": ("e0f1238c07", "restarted-read", True),
    "secondary_read": ("1ba8bd7068", "stale-read", True),
    "server_timeuuid": ("83c5ecbab8", "non-idempotent-retry", True),
    "spent_iterator": ("1cfd0d1b8a", "unknown", True),
    "swallowed_abort": ("6baf8fa736", "ignored-error", True),
    "third_update": ("7b8a23a618", "non-idempotent-retry", True),
    "timeout_means_unwritten": ("867a1888c5", "non-idempotent-retry", True),
    "unchecked_delivery": ("a115ae85f7", "ignored-error", True),
    "unprocessed_items": ("6c098e6453", "ignored-partial-result", True),
}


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


@pytest.mark.parametrize("has_failed_early", [False, True])
def test_a_program_that_repeats_a_cut_download_is_not_said_to_ignore_it(has_failed_early):
    knowledge, runs = replayed("broken_download", "correct")
    run = next(run for run in runs if any(fault.action.kind == "cut-reply" for fault in run.trace.hits))
    failed = replace(run, violation=replayed("broken_download", "naive")[1][-1].violation)
    clean = CleanTraces([run.trace]) if has_failed_early else knowledge.clean  # It then has as many requests.
    finding = Finding(assess(failed, knowledge, Criteria(has_check=True)), clean)
    assert (finding.cause.key, "was repeated" in finding.remedy) == ("unknown", True)


@pytest.mark.parametrize("name", EXPECTED)
def test_the_correct_program_withstands_such_faults(name):
    knowledge, runs = replayed(name, "correct")
    assert any(run.trace.hits for run in runs)
    assert not any(assess(run, knowledge, Criteria(has_check=True)).result in FINDINGS for run in runs)
