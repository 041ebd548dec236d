"""Carry out the plan of a race between HTTP requests: run it, run the serial orders that its verdict needs, and report.

A serial order is run only while the outcome has not passed, and its runs serve all plans of the same pair. A new cause
is reported only if it remains after one more run of each serial order, and then shows again.

That further run has shifted sequences. A loser that rolls back uses up an id, so the winner may get another one than
in any serial order. The dump hides that in keys and foreign keys, but not where the application has copied the id.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace
from typing import NamedTuple

from tenfold.chaos.programs.explore.causes.catalog import UNKNOWN
from tenfold.chaos.programs.explore.exploration import Exploration
from tenfold.chaos.programs.explore.judging.judge import Assessment
from tenfold.chaos.programs.explore.judging.levels import Level
from tenfold.chaos.programs.explore.planning.candidate import Candidate
from tenfold.chaos.programs.explore.races.finding import RaceFinding
from tenfold.chaos.programs.explore.races.logs import LogUse
from tenfold.chaos.programs.explore.races.planner import reversed_overlaps
from tenfold.chaos.programs.explore.races.serial import Outcome, SerialOrder
from tenfold.chaos.programs.explore.races.verdict import Harm, Trial, judge_overlap, judge_resend
from tenfold.chaos.programs.explore.running.budget import OutOfTime
from tenfold.chaos.programs.explore.running.clean_runs import CleanRuns
from tenfold.chaos.programs.explore.running.investigation import REPEATS_MAX
from tenfold.chaos.programs.explore.runs import Result, Run, Runner
from tenfold.chaos.programs.gating.plan import OVERLAPS, Action, GateFault, Lane, Pairing, PlannedFault, Point, Shape
from tenfold.chaos.programs.gating.trace import OVERDUE_S
from tenfold.cluster.ports import Clock

SAMPLES = 2
"""Two runs of a serial order show which values vary."""
NEVER_OVERLAPPED = (
    "the second request sent nothing to a store while the first was held; they may share a connection, a worker or a "
    "lock in memory"
)
SHARED_TRANSACTION = "both requests use one connection, so the second ran inside the transaction of the first"
NEVER_ENDED = "the run ended before the two requests did"
SLOW_IN_ANY_ORDER = f"the two requests did not end in time, but they also take over {OVERDUE_S:g} s one after the other"


class Examined(NamedTuple):
    """The result of a plan, and the further plans that it suggests."""

    assessment: Assessment
    follow_ups: Sequence[Candidate] = ()


class _NotJudged(Exception):
    """A plan has run, but says nothing. The argument is the reason, as a clause."""


class RaceExaminer:
    """Adds findings, warnings and notes to `exploration`."""

    def __init__(
        self,
        clean: CleanRuns,
        exploration: Exploration,
        clock: Clock,
        logs: LogUse,
        ignored: Sequence[str],
        accepted: Collection[str],
    ) -> None:
        self._clean = clean
        self._exploration = exploration
        self._clock = clock
        self._logs = logs
        self._ignored = ignored
        self._accepted = accepted
        self._samples: dict[Pairing, list[Outcome | None]] = defaultdict(list)  # None if the pair did not end

    async def examine(self, runner: Runner, candidate: Candidate) -> Examined:
        (fault,) = candidate.plan
        assert fault.pairing is not None
        follow_ups: list[Candidate] = []
        if fault.action.kind == GateFault.OVERLAP and fault.pairing.order[0] is Lane.A:
            alone = await self._sample(runner, fault.pairing._replace(order=(Lane.B,)), 1)
            if alone is not None and not alone.effects:  # B depends on A, or on a request in between.
                return Examined(Assessment(alone.run, Result.NO_EFFECT, is_judged=False))
            follow_ups += reversed_overlaps(candidate, alone.requests[Lane.B]) if alone is not None else ()
        run = await self._run(runner, fault)
        try:
            return Examined(await self._conclude(runner, fault, run), follow_ups)
        except _NotJudged as reason:
            self._exploration.unjudged.setdefault(" and ".join(fault.pairing.routes), str(reason))
            return Examined(Assessment(run, Result.NOT_JUDGED, is_judged=False), follow_ups)

    async def _run(self, runner: Runner, fault: PlannedFault) -> Run:
        return await self._clean.run(runner, (fault,), self._clean.pacing)

    @property
    def _now_s(self) -> float:
        return self._clock.wall_ms() / 1000

    # -- from a verdict to an entry of the report ----------------------------------------------------------------------

    async def _conclude(self, runner: Runner, fault: PlannedFault, run: Run) -> Assessment:
        if not _has_reached(fault, run):
            return Assessment(run, Result.NOT_REACHED, is_judged=False)
        race = first = await self._judge(runner, fault, run, SAMPLES)
        if first is not None and self._needs_confirmation(first):
            try:
                race = await self._judge(runner, fault, run, SAMPLES + 1)
                if race is not None and self._needs_confirmation(race):
                    text = f"this happened once, and not when it was repeated: {race.headline}"
                    if (race := await self._repeat(runner, fault)) is None:
                        self._exploration.add_note(text, text)
                        return Assessment(run, Result.UNCONFIRMED)
            except OutOfTime:
                self._exploration.note_unconfirmed(first.headline.removesuffix("."))
                raise
        if race is None:
            return Assessment(run, Result.PASSED)
        if race.id in self._accepted:
            self._exploration.accepted.setdefault(race.id, race.summary)
            return replace(race.evidence, result=Result.ACCEPTED)
        self._add(race)
        return race.evidence

    def _same_cause(self, race: RaceFinding) -> list[RaceFinding]:
        entries = (entry for entry in self._exploration.entries if isinstance(entry, RaceFinding))
        known = [entry for entry in entries if entry.shares_cause_with(race)]
        return known[:1] if race.cause is UNKNOWN else known  # A symptom must not join two causes.

    def _needs_confirmation(self, race: RaceFinding) -> bool:
        is_known = any(entry.rank <= race.rank for entry in self._same_cause(race))
        return race.level is not Level.NOTE and not is_known and race.id not in self._accepted

    async def _repeat(self, runner: Runner, fault: PlannedFault) -> RaceFinding | None:
        for repeats in range(1, REPEATS_MAX + 1):
            run = await self._clean.run(runner, (fault,), replace(self._clean.pacing, restarts_servers=True))
            if _has_reached(fault, run) and (race := await self._judge(runner, fault, run, SAMPLES + 1)):
                race.runs = 1 + repeats
                return race
        return None

    def _add(self, race: RaceFinding) -> None:
        """Keep one entry for each cause: the one that shows its worst harm."""
        known = self._same_cause(race)
        worst = min([*known, race], key=lambda entry: entry.rank)
        for entry in known:
            self._exploration.remove_entry(entry)
        for entry in (*known, race):
            if entry is not worst:
                worst.absorb(entry)
        self._exploration.add_entry(worst)

    # -- one run against the serial orders -----------------------------------------------------------------------------

    async def _judge(self, runner: Runner, fault: PlannedFault, run: Run, samples: int) -> RaceFinding | None:
        """Return what is wrong with a run, if anything. Raises _NotJudged."""
        pair, pairing = run.trace.pair, fault.pairing
        assert pair is not None and pairing is not None
        if pair.shares_transaction:
            raise _NotJudged(SHARED_TRANSACTION)
        if fault.action.kind in OVERLAPS and not pair.has_overlapped:
            raise _NotJudged(NEVER_OVERLAPPED)
        is_overlap = fault.action.kind in OVERLAPS
        outcome = Outcome.of(run, self._now_s) or (Outcome.of_hang(run) if is_overlap else None)
        if outcome is None:
            raise _NotJudged(NEVER_ENDED)
        judge = judge_overlap if is_overlap else judge_resend
        pairings = list(_serial_pairings(fault.action.kind, pairing))
        for count in range(1, samples + 1):
            for serial in pairings:
                await self._sample(runner, serial, count)
                trial = Trial(outcome, self._orders(pairings), self._logs, pairing.is_copy)
                verdict = judge(trial)
                if verdict.harm is None and run.violation is None:
                    return None
        if outcome.unended and any(map(_is_slow, trial.orders)):
            raise _NotJudged(SLOW_IN_ANY_ORDER)
        if run.violation is not None and not outcome.unended and _passes_checks_serially(trial):
            verdict = replace(verdict, harm=Harm.CHECK_FAILS)
        return RaceFinding.of(fault, trial, verdict, self._clean.knowledge.clean) if verdict.harm else None

    async def _sample(self, runner: Runner, pairing: Pairing, count: int) -> Outcome | None:
        """Run a serial order until it has `count` samples, and return the latest."""
        samples = self._samples[pairing]
        fault = PlannedFault(Point(Shape("")), Action(GateFault.SERIAL_ORDER.value), pairing=pairing)
        while len(samples) < count:
            outcome = await self._run_shifted(runner, fault, samples[-1]) if len(samples) == SAMPLES else None
            samples.append(outcome or Outcome.of(await self._run(runner, fault), self._now_s))
        return samples[-1]

    async def _run_shifted(self, runner: Runner, fault: PlannedFault, usual: Outcome | None) -> Outcome | None:
        """Return the outcome with shifted sequences, or None if they do not apply or change the requests' course."""
        if usual is None or not any(shape.protocol == "postgres" for shape in usual.run.trace.shapes):
            return None
        run = await self._clean.run(runner, (fault,), replace(self._clean.pacing, shifts_sequences=True))
        shifted = Outcome.of(run, self._now_s)
        if shifted is None or bool(run.failure) != bool(usual.run.failure):
            return None
        return None if SerialOrder([usual, shifted], self._ignored, self._now_s).disagreement else shifted

    def _orders(self, pairings: Sequence[Pairing]) -> list[SerialOrder]:
        """Return the serial orders that have run. Raises _NotJudged if one of them cannot serve as a baseline."""
        orders = []
        for samples in filter(None, (self._samples[pairing] for pairing in pairings)):
            if None in samples:
                raise _NotJudged("a run of a serial order did not reach its requests, or they did not end")
            orders.append(SerialOrder([sample for sample in samples if sample is not None], self._ignored, self._now_s))
            if disagreement := orders[-1].disagreement:
                raise _NotJudged(f"the serial runs disagree: {disagreement}")
        return orders


def _has_reached(fault: PlannedFault, run: Run) -> bool:
    return run.trace.pair is not None and (fault.action.kind not in OVERLAPS or fault in run.trace.hits)


def _serial_pairings(kind: str, pairing: Pairing) -> Iterator[Pairing]:
    """Yield the serial orders of a plan, beginning with the one that a correct application most often equals."""
    a_alone = Pairing(pairing.a, pairing.a, (Lane.A,))
    if kind == GateFault.RESEND:
        yield a_alone
    elif pairing.is_copy:
        yield from (pairing, a_alone)
    else:
        yield from (pairing._replace(order=pairing.order[::-1]), pairing, a_alone, pairing._replace(order=(Lane.B,)))


def _is_slow(order: SerialOrder) -> bool:
    return any(sample.run.trace.pair is not None and sample.run.trace.pair.is_overdue for sample in order.samples)


def _passes_checks_serially(trial: Trial) -> bool:
    """A check that expects one order also fails after two serial ones, and then says nothing about the race."""
    return not any(sample.run.failure for order in trial.pair_orders or trial.orders for sample in order.samples)
