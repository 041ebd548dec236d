"""`tenfold sim run --page`: what is recorded, and that recording changes nothing."""

import json
import re
import shlex
from pathlib import Path

import pytest

from tenfold.chaos.selftest.sim.case import Case
from tenfold.chaos.selftest.sim.faults.toolkit import Fault
from tenfold.chaos.selftest.sim.replay import steps as recorded
from tenfold.chaos.selftest.sim.replay.lessons import LESSONS, lesson_command
from tenfold.chaos.selftest.sim.replay.page import write_page
from tenfold.chaos.selftest.sim.replay.recorder import Recorder
from tenfold.chaos.selftest.sim.replay.steps import Ballot, Election, ReplicaState, ShardSteps, StepKind
from tenfold.chaos.selftest.sim.run import Options, SeedResult
from tenfold.chaos.sim_cli import app
from tenfold.client.cli.output import run_app

MANUAL = Path(__file__).parents[4] / "docs" / "guides" / "simulator.md"
STATE = ReplicaState("n1", 1, "leader", 3, 1, 0, 5, 6, 7, ((6, 3), (1, 1)))


def sim(capsys, *arguments):
    code = run_app(app, [str(argument) for argument in arguments], name="tenfold sim")
    return code, *capsys.readouterr()


def read_data(path):
    return json.loads(re.search(r'id="data">(.*?)</script>', path.read_text())[1])["widgets"]["replay"]


def test_the_manual_has_the_command_of_every_lesson():
    assert len(LESSONS) == 3
    for bug in LESSONS:
        assert lesson_command(bug) in MANUAL.read_text()


@pytest.mark.parametrize("arguments", [("--seeds", "1..2"), ("--for", "1s")])
def test_a_page_of_several_runs_is_refused(capsys, tmp_path, arguments):
    code, _, err = sim(capsys, "run", *arguments, "--page", tmp_path / "run.html")
    assert code == 64 and "page: a page shows one run" in err and not list(tmp_path.iterdir())


def test_a_page_that_cannot_be_written_is_refused_before_the_run(capsys, tmp_path):
    code, _, err = sim(capsys, "run", "--seed", "1", "--page", tmp_path)
    assert code == 64 and "page: " in err and "seed 1" not in err


def test_a_long_run_keeps_its_start_its_landmarks_and_its_end():
    steps = ShardSteps(1)
    for number in range(20_000):
        steps.add(number, StepKind.LOCAL, "n1", "", is_landmark=number == 5000)
    expected = [*range(recorded.FIRST_STEPS_MAX), 5000, *range(20_000 - recorded.RECENT_STEPS_MAX, 20_000)]
    assert [step.number for step in steps.select(1.0)] == expected


@pytest.mark.long
def test_the_largest_recording_fits_in_two_megabytes_and_keeps_its_violation(tmp_path):
    """Sixteen full shards, with text that grows sixfold when it is escaped."""
    recorder = Recorder()
    recorder.violation_shard = 9
    text = "<" * 100
    for shard in range(16):
        steps = recorder.shards[shard] = ShardSteps(shard)
        for number in range(4000):
            steps.states["n1"] = STATE._replace(last_index=number)
            is_violation = (shard, number) == (9, 3940)
            steps.add(number, StepKind.VIOLATION if is_violation else StepKind.LOCAL, "n1", text, is_landmark=True)
            steps.elections.append(
                Election(number, 0, 1, "n1", text, text, text, {"n2": Ballot(text, is_granted=True)})
            )
    path = tmp_path / "run.html"
    write_page(path, Case(Options(1)), SeedResult(1, "violation", "", 0, 0, 1.0, 1.0), recorder, "")
    assert 500_000 < path.stat().st_size < 2_000_000
    numbers = {step[0] for step in read_data(path)["shards"][9]["steps"]}
    assert numbers >= set(range(3900, 3941))


@pytest.mark.long
@pytest.mark.parametrize(
    ("bug", "telling_step"),
    [
        ("votes-twice", r"grants it, although it has voted for n\d in this term"),
        ("commits-without-majority", r"has synced its log up to entry \d+; commits up to entry"),
        ("votes-for-an-older-log", r"grants it, although the candidate's log ends at entry \d+"),
    ],
)
def test_a_lesson_finds_its_bug_just_after_the_step_that_shows_it(capsys, tmp_path, bug, telling_step):
    """If a change of the product moves the bug to another seed, update the lesson's options and the manual."""
    path = tmp_path / "run.html"
    code, out, err = sim(capsys, *shlex.split(lesson_command(bug))[2:-1], path, "--json")
    document = json.loads(out)
    assert code == 1 and document["page"] == str(path) and "error:" not in err
    assert document["seeds"][0]["reasons"][0].startswith(LESSONS[bug].violation)
    assert not re.search(r"replica \d|for \d|\d/\d", document["seeds"][0]["reasons"][0]), "it names nodes and entries"
    data = read_data(path)
    shard = data["shards"][data["openingShard"]]
    texts = [step[4] for step in shard["steps"] if shard["violation"] - 12 <= step[0] <= shard["violation"]]
    assert texts[-1].startswith(f"Violation: {LESSONS[bug].violation}")
    assert re.search(telling_step, "\n".join(texts))


@pytest.mark.long
@pytest.mark.parametrize(("seed", "workload", "bug"), [(7, "kv", ""), (4, "items", ""), (7, "kv", "votes-twice")])
def test_recording_does_not_change_the_run(seed, workload, bug):
    case = Case(Options(seed, duration_s=3.0, clients=2, workload=workload), bug)
    recorder = Recorder()
    plain, with_page = case.run(), case.run(recorder.run)
    assert (with_page.trace_hash, with_page.verdict) == (plain.trace_hash, plain.verdict)
    assert plain.faults and recorder.shards[1].count > 50


@pytest.mark.long
def test_elections_have_their_cause_and_a_majority_and_messages_follow_their_sending():
    draws = (0.9, 0.9, 0.9)
    schedule = (Fault(0.5, "kill-leader", 2.5, draws), Fault(4.5, "pause-leader", 3.0, draws))
    recorder = Recorder()
    result = Case(
        Options(2, 8.0, nodes=3, shards=1, clients=1, rate_per_s=5, schedule=schedule, shipped_limits=True)
    ).run(recorder.run)
    assert result.verdict == "ok"
    won = [election for steps in recorder.shards.values() for election in steps.elections if election.is_won]
    assert len(won) == result.elections, "the oracles count leaders independently"
    assert all(sum(ballot.is_counted and ballot.is_granted for ballot in each.ballots.values()) == 2 for each in won)
    causes = "\n".join(f"{election.cause} after {election.last_fault}" for election in won)
    assert "the shard is new" in causes
    assert re.search(r"its connection to leader (n\d) broke after (kill|power) \1", causes), causes
    assert re.search(r"it heard nothing from leader (n\d) for .* after pause \1", causes), causes

    fates = "\n".join(election.last_leader for election in won)
    assert "the leader of term 1, went down at" in fates and "still considered itself the leader" in fates

    steps = {step.number: step for step in recorder.shards[1].select(1.0)}
    sent = [step for step in steps.values() if step.kind is StepKind.SEND]
    assert any(step.received_in is None for step in sent)
    pairs = [(step, steps[step.received_in]) for step in sent if step.received_in in steps]
    assert len(pairs) > 100
    for send, receipt in pairs:
        message = send.text.partition(" sends ")[2].rpartition(" to ")[0]
        assert receipt.text.startswith(f"{send.peer} receives {message} from {send.node}")
        assert send.time_s < receipt.time_s
