"""Puts the variants side by side: each figure with its range, and how it compares with the baseline's."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

from tenfold.chaos.base.comparison import Change, Comparison, Estimate, Rating, compare
from tenfold.chaos.base.verdicts import Verdict, worst_verdict
from tenfold.chaos.variants.figures import FAULTS, OUTAGE, Figure, list_figures
from tenfold.chaos.variants.runs import Run


@dataclass(frozen=True)
class Variant:
    """`label` is a text such as `replicas 3`, and `value` that of the varied option. There is at least one run."""

    label: str
    value: int | str | None
    runs: Sequence[Run]

    @property
    def verdict(self) -> Verdict:
        return worst_verdict(run.verdict for run in self.runs)

    def estimate(self, figure: Figure) -> Estimate | None:
        return Estimate.of(values) if (values := self.values(figure)) else None

    def values(self, figure: Figure) -> list[float]:
        return [run.figures[figure.name] for run in self.runs if figure.name in run.figures]

    @property
    def overloaded_runs(self) -> int:
        return sum(run.was_overloaded or run.is_distorted(OUTAGE) for run in self.runs)

    def estimate_at(self, figure: Figure, faults: float) -> Estimate:
        """Return a measured figure as it would be with this many faults, if it grew in proportion to them."""
        measured = (run.figures for run in self.runs if figure.name in run.figures)
        return Estimate.of_median(
            [figures[figure.name] * faults / max(1, figures[FAULTS.name]) for figures in measured]
        )


class Cell(NamedTuple):
    """A figure of a variant. The baseline has no `comparison`, and nor has a figure that the baseline lacks."""

    estimate: Estimate
    comparison: Comparison | None

    def to_document(self) -> dict[str, object]:
        low, high = self.estimate.spread or (self.estimate.value, self.estimate.value)
        rating = self.comparison.rating if self.comparison else None
        return {"median": self.estimate.value, "min": low, "max": high, "rating": rating}


@dataclass(frozen=True)
class Results:
    """`varied` names the option in which the variants differ, if a command has varied one."""

    variants: Sequence[Variant]
    varied: str | None = None
    notes: Sequence[str] = ()
    unfinished: Sequence[Verdict] = ()
    """The verdicts of runs that ended early or never began, and so have no figures."""

    @property
    def baseline(self) -> Variant:
        return self.variants[0]

    @property
    def verdict(self) -> Verdict:
        return worst_verdict([*(variant.verdict for variant in self.variants), *self.unfinished])

    @property
    def warning(self) -> str:
        """Names an overloaded host, if there was one."""
        overloaded = sum(variant.overloaded_runs for variant in self.variants)
        runs = sum(len(variant.runs) for variant in self.variants)
        effect = "The times that it has distorted are not rated. `tenfold sim run` compares on any host."
        return f"The host was overloaded in {overloaded} of {runs} runs. {effect}" if overloaded else ""

    @property
    def figures(self) -> list[Figure]:
        """The figures that any variant has measured."""
        names = (name for variant in self.variants for run in variant.runs for name in run.figures)
        return [figure for figure in list_figures(names) if any(variant.estimate(figure) for variant in self.variants)]

    @property
    def differing_settings(self) -> dict[str, list[str]]:
        """The text of each variant, for the settings in which the variants differ."""
        settings = [variant.runs[0].settings for variant in self.variants]
        texts = {name: [own[name] or "not set" for own in settings] for name in settings[0]}
        return {name: values for name, values in texts.items() if len(set(values)) > 1}

    @property
    def common_settings(self) -> dict[str, str]:
        differing = self.differing_settings
        return {name: text for name, text in self.baseline.runs[0].settings.items() if text and name not in differing}

    def cell(self, variant: Variant, figure: Figure) -> Cell | None:
        """Return None if the variant has not measured the figure."""
        estimate, baseline = variant.estimate(figure), self.baseline.estimate(figure)
        if estimate is None:
            return None
        if variant is self.baseline or baseline is None:
            return Cell(estimate, None)
        own, other = (Estimate.of_median(one.values(figure)) for one in (variant, self.baseline))
        comparison = compare(other, own, figure.scale)
        if any(run.is_distorted(figure) for run in (*variant.runs, *self.baseline.runs)):
            return Cell(estimate, comparison._replace(change=Change.DISTORTED))
        if figure.grows_with_faults and (comparison.is_apart or comparison.is_notable):
            faults = max(1, self.baseline.runs[0].figures[FAULTS.name])
            scaled_baseline = self.baseline.estimate_at(figure, faults)
            if compare(scaled_baseline, variant.estimate_at(figure, faults), figure.scale).text != comparison.text:
                comparison = comparison._replace(change=Change.UNEQUAL_FAULTS)
        return Cell(estimate, comparison)

    def rated(self, variant: Variant, rating: Rating) -> list[Figure]:
        """Return the figures in which a variant is better, or worse, than the baseline."""
        cells = {figure: self.cell(variant, figure) for figure in self.figures}
        return [
            figure for figure, cell in cells.items() if cell and cell.comparison and cell.comparison.rating is rating
        ]

    def to_document(self) -> dict[str, object]:
        return {
            "verdict": self.verdict,
            "varied": self.varied,
            "settings": self.common_settings,
            "variants": list(map(self._variant_document, self.variants)),
            "notes": list(filter(None, [self.warning, *self.notes])),
        }

    def _variant_document(self, variant: Variant) -> dict[str, object]:
        return {
            "value": variant.value,
            "verdict": variant.verdict,
            "figures": {
                figure.name: cell.to_document() for figure in self.figures if (cell := self.cell(variant, figure))
            },
            "runs": [
                {"seed": run.seed, "verdict": run.verdict, "directory": str(run.directory), "figures": run.figures}
                for run in variant.runs
            ],
        }
