"""Write the page of a recorded run. `chaos/base/report/static/replay.js` draws its steps."""

from pathlib import Path
from typing import Literal

from tenfold.chaos.base.report.markup import Block, Content, badge, element, format_time, omission, section, shorten
from tenfold.chaos.base.report.page import Heading, Page
from tenfold.chaos.base.verdicts import Verdict
from tenfold.chaos.selftest.bugs.catalogue import CATALOGUE
from tenfold.chaos.selftest.sim.case import Case
from tenfold.chaos.selftest.sim.replay.lessons import LESSONS, lesson_command
from tenfold.chaos.selftest.sim.replay.recorder import Recorder
from tenfold.chaos.selftest.sim.replay.steps import ELECTIONS_MAX, Ballot, Election, ReplicaState, ShardSteps, Step
from tenfold.chaos.selftest.sim.run import SeedResult
from tenfold.cluster.types import META_SHARD

PAGE_BYTES_MAX = 1_900_000
SHRINK_FACTOR = 0.7
REASONS_MAX = 3
REASON_CHARACTERS_MAX = 400
SENTENCES = {
    Verdict.OK: "No invariant was violated, and the cluster recovered.",
    Verdict.VIOLATION: "The run broke an invariant.",
    Verdict.UNKNOWN: "A checker could not decide.",
    Verdict.NEVER_CONVERGED: "The cluster did not recover after the faults ended.",
    Verdict.CRASH: "The simulation crashed.",
}
TONES: dict[str, Literal["good", "warning"]] = {Verdict.OK: "good", Verdict.UNKNOWN: "warning"}


def write_page(path: Path, case: Case, result: SeedResult, recorder: Recorder, command: str) -> None:
    """Write a page of at most `PAGE_BYTES_MAX`, with fewer steps if necessary. `command` repeats the run."""
    shards = [recorder.shards[shard] for shard in sorted(recorder.shards)]
    opening_shard = recorder.violation_shard
    if opening_shard is None:
        opening_shard = next((steps.shard for steps in shards if steps.shard != META_SHARD), META_SHARD)
    share = 1.0
    while True:
        # The shard with the violation gives up its steps more slowly than the others.
        shares = [share**0.5 if steps.shard == recorder.violation_shard else share for steps in shards]
        data = {
            "shards": [_encode_shard(steps, part) for steps, part in zip(shards, shares, strict=True)],
            "openingShard": opening_shard,
            "opensAtEnd": result.verdict != Verdict.OK,
        }
        page = Page(result.virtual_s, bands=())
        sections = [
            _render_lesson(case.bug, result),
            _render_player(page.widget("replay", data), result, shards) if shards else None,
            [_render_elections(steps, part) for steps, part in zip(shards, shares, strict=True)],
        ]
        page.write(path, _build_heading(result, shards, command), sections)
        if path.stat().st_size <= PAGE_BYTES_MAX:
            return
        share *= SHRINK_FACTOR


def _encode_shard(steps: ShardSteps, share: float) -> dict[str, object]:
    """Return a shard's data for the script. Steps refer to states by position, because most states repeat."""
    positions: dict[ReplicaState, int] = {}

    def encode(step: Step) -> list[object]:
        states = [positions.setdefault(state, len(positions)) for state in sorted(step.states)]
        head = [step.number, round(step.time_s, 6), step.kind, step.node, step.text]
        return [*head, states, int(step.is_landmark), step.peer, step.received_in]

    return {
        "shard": steps.shard,
        "name": _name_shard(steps.shard),
        "steps": [encode(step) for step in steps.select(share)],
        "states": list(positions),
        "violation": steps.violation,
    }


def _name_shard(shard: int) -> str:
    return f"shard {shard} (metadata)" if shard == META_SHARD else f"shard {shard}"


def _build_heading(result: SeedResult, shards: list[ShardSteps], command: str) -> Heading:
    reasons = [shorten(reason.partition("\n")[0], REASON_CHARACTERS_MAX) for reason in result.reasons[:REASONS_MAX]]
    return Heading(
        subject=f"Simulated, with the production code: {command}",
        verdict=result.verdict,
        tone=TONES.get(result.verdict, "bad"),
        sentence=SENTENCES[result.verdict],
        notes=reasons,
        figures=[
            ("virtual time", format_time(result.virtual_s)),
            ("operations", f"{result.operations:,}"),
            ("faults", f"{result.faults:,}"),
            ("elections", f"{sum(steps.election_count for steps in shards):,}"),
        ],
    )


def _render_lesson(bug: str, result: SeedResult) -> Block | None:
    """Return what the planted bug does wrong and, if it has a lesson, why Raft has the rule that it removes."""
    if not bug:
        return None
    introduction = f"The planted bug {bug}: {CATALOGUE[bug].description}."
    is_found = result.verdict not in (Verdict.OK, Verdict.UNKNOWN)
    missed = None if is_found else element("p", "This run did not expose the bug. Try another seed.")
    lesson = LESSONS.get(bug)
    if lesson is None:
        return section("What was broken on purpose", introduction, missed)
    return section(
        "Why Raft has this rule",
        introduction,
        element("p", element("strong", "The rule. "), lesson.rule),
        element("p", element("strong", "Without it. "), lesson.reason),
        element("p", element("strong", "What to look for. "), lesson.hint) if is_found else missed,
        element("p.muted", "A short run that shows it: ", element("code", lesson_command(bug))),
    )


def _render_player(widget: Block, result: SeedResult, shards: list[ShardSteps]) -> Block:
    introduction = "Press Play, move the slider, or use the arrow keys. Each shard is a Raft group of its own."
    if result.verdict != Verdict.OK and all(steps.violation is None for steps in shards):
        introduction += " This verdict belongs to no single step of Raft, so the page opens at the end of the run."
    return section("Step through the run", introduction, widget)


def _render_elections(steps: ShardSteps, share: float) -> Block:
    """Return a shard's latest elections. The script shows only those of the selected shard."""
    elections = list(steps.elections)[-int(ELECTIONS_MAX * share) - 1 :]
    card = section(
        f"Elections in {_name_shard(steps.shard)}",
        "A replica starts an election once a majority has granted it a pre-vote, or when the leader asks it to take "
        "over. A voter that is not listed never handled the request.",
        map(_render_election, elections),
        omission(len(elections), steps.election_count, "elections"),
    )
    return element("div", card, data_shard=str(steps.shard))


def _render_election(election: Election) -> Block:
    outcome = badge(election.outcome or "undecided", "good" if election.is_won else "muted")
    button = element("button", f"Show at {election.time_s:.3f} s", type="button", data_step=str(election.step))
    return element(
        "article.election",
        element("h3", f"Term {election.term}, candidate {election.candidate} ", outcome, button),
        element("p", f"Cause: {election.cause}."),
        element("p", f"{election.last_leader}.") if election.last_leader else None,
        element("p.muted", f"Latest fault before it: {election.last_fault}.") if election.last_fault else None,
        element("ul", (_render_ballot(voter, ballot) for voter, ballot in election.ballots.items())),
    )


def _render_ballot(voter: str, ballot: Ballot) -> Content:
    answer = ballot.answer.replace("grants it", "grants its vote").replace("ignores it", "ignores the request")
    is_late = ballot.is_granted and not ballot.is_counted
    remark = " (it did not arrive before the election ended)" if is_late else ""
    return element("li", f"{voter} {answer}{remark}")
