"""The guards of `tenfold bench compare`, which decide from noisy rounds whether Tenfold has become slower.

A *comparison* has a figure of Tenfold and one of a baseline for each round. Their ratio hardly depends on the machine's
speed. A *guard* holds it against a *bound* (see bounds.py). The verdict rests on the confidence interval of the median
ratio, so a few disturbed rounds cannot fail a guard. With a bound of 3 for a ratio of latencies:

    2.1 2.2 2.2 2.4 2.6 2.9   ok: the interval is within the bound
    2.1 2.2 3.1 3.3 3.4 5.0   open: the median is beyond the bound, but that may be noise
    3.1 3.2 3.3 3.3 3.4 5.0   regression: the interval is beyond the bound
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from statistics import median
from typing import NamedTuple

from tenfold.bench.harness.load import Figures
from tenfold.bench.harness.ratios import PAIRS_MIN, Ratio, differ_in_pairs, paired_ratio
from tenfold.bench.harness.targets import Target


class Verdict(StrEnum):
    """What the rounds show about a ratio and its bound."""

    OK = "ok"
    OPEN = "open"
    REGRESSION = "regression"
    SKIPPED = "skipped"

    @property
    def met(self) -> bool | None:
        """Whether the bound is met, or None if that is not known."""
        return {Verdict.OK: True, Verdict.REGRESSION: False}.get(self)


class Absolute(NamedTuple):
    """A time or a rate of Tenfold that is reported beside a ratio. `figure` is its key in each round."""

    name: str
    unit: str
    figure: str
    label: str


@dataclass(frozen=True, slots=True)
class Comparison:
    """Tenfold's figures and the baseline's, one pair for each round. With `at_least`, a higher ratio is better."""

    name: str
    label: str
    """See `Target` for both."""
    at_least: bool
    values: Sequence[float]
    baselines: Sequence[float]
    rounds: list[Figures]
    """All figures of each round, for the JSON report."""
    skip_reason: str = ""
    """Why nothing was compared, such as a baseline that is not installed."""
    absolute: Absolute | None = None
    warning: str = ""
    """Why the ratio may be unfair, such as a baseline that was not warm."""

    @property
    def ratios(self) -> list[float]:
        return [value / baseline for value, baseline in zip(self.values, self.baselines, strict=True)]

    @property
    def ratio(self) -> Ratio:
        """The median ratio with its confidence interval. With too few rounds for one, that is their whole range."""
        return paired_ratio(self.values, self.baselines)

    def with_absolute(self, name: str, unit: str, figure: str, *, label: str) -> Comparison:
        return replace(self, absolute=Absolute(name, unit, figure, label))

    def with_warning(self, warning: str) -> Comparison:
        return replace(self, warning=warning)

    def joined_with(self, later: Comparison) -> Comparison:
        """Return this comparison with the rounds of a later run of it."""
        assert later.name == self.name, "a part returns its comparisons in a fixed order"
        values = [*self.values, *later.values]
        baselines = [*self.baselines, *later.baselines]
        warning = self.warning or later.warning
        return replace(self, values=values, baselines=baselines, rounds=self.rounds + later.rounds, warning=warning)


def higher_is_better(
    name: str, figure: str, baseline: str, rounds: list[Figures], skip_reason: str = "", *, label: str
) -> Comparison:
    """Return the comparison of two rates. `figure` and `baseline` are their keys in each round."""
    return replace(lower_is_better(name, figure, baseline, rounds, skip_reason, label=label), at_least=True)


def lower_is_better(
    name: str, figure: str, baseline: str, rounds: list[Figures], skip_reason: str = "", *, label: str
) -> Comparison:
    """Return the comparison of two latencies or costs. `figure` and `baseline` are their keys in each round."""
    compared_rounds = [] if skip_reason else rounds
    values = [figures[figure] for figures in compared_rounds]
    baselines = [figures[baseline] for figures in compared_rounds]
    return Comparison(name, label, False, values, baselines, rounds, skip_reason)


class Guard(NamedTuple):
    """A comparison, and the bound that its ratio must stay below, or must reach if higher is better."""

    comparison: Comparison
    bound: float

    def _is_within_bound(self, ratio: float) -> bool:
        return ratio >= self.bound if self.comparison.at_least else ratio < self.bound

    @property
    def is_suspect(self) -> bool:
        """Whether the median is beyond the bound, so that further rounds may show a regression."""
        return not self.comparison.skip_reason and not self._is_within_bound(self.comparison.ratio.median)

    @property
    def verdict(self) -> Verdict:
        if self.comparison.skip_reason:
            return Verdict.SKIPPED
        ratio = self.comparison.ratio
        ends_within = [self._is_within_bound(end) for end in (ratio.low, ratio.high)]
        if all(ends_within):
            return Verdict.OK
        is_confident = ratio.pairs >= PAIRS_MIN and not any(ends_within)
        return Verdict.REGRESSION if is_confident else Verdict.OPEN

    def to_documents(self) -> list[dict[str, object]]:
        """Return the entries of the JSON report: that of the ratio, and that of the absolute figure if there is one."""
        comparison = self.comparison
        ratio_document = self._to_document(comparison, "times", self.bound, comparison.ratios)
        if not comparison.skip_reason:
            medians = {"tenfold": median(comparison.values), "baseline": median(comparison.baselines)}
            ratio_document["medians"] = {side: round(value, 4) for side, value in medians.items()}
            ratio_document["differs"] = differ_in_pairs(comparison.values, comparison.baselines)
            ratio_document["interval"] = [round(end, 3) for end in (comparison.ratio.low, comparison.ratio.high)]
        if comparison.absolute is None:
            return [ratio_document]
        return [self._to_absolute_document(comparison.absolute), ratio_document]

    def _to_absolute_document(self, absolute: Absolute) -> dict[str, object]:
        """Return the entry of a time or a rate. It has the ratio's verdict, and its bound times the baseline."""
        comparison = self.comparison
        if comparison.skip_reason:
            return self._to_document(absolute, absolute.unit, self.bound, values=())
        bound = round(self.bound * median(comparison.baselines), 2)
        values = [figures[absolute.figure] for figures in comparison.rounds]
        return self._to_document(absolute, absolute.unit, bound, values)

    def _to_document(
        self, subject: Comparison | Absolute, unit: str, bound: float, values: Sequence[float]
    ) -> dict[str, object]:
        """Return an entry with the fields that all benchmarks' targets have, and with this guard's verdict."""
        comparison = self.comparison
        target = Target(
            subject.name,
            unit,
            bound,
            comparison.at_least,
            rounds=comparison.rounds,
            skip_reason=comparison.skip_reason,
            label=subject.label,
        )
        if values:
            target = replace(target, figure=median(values), spread=(min(values), max(values)))
        return target.to_document() | {
            "met": self.verdict.met,
            "verdict": self.verdict.value,
            "warning": comparison.warning,
        }
