"""Performance targets: a measured figure, the bound that it should meet, and the verdict."""

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from statistics import median

from tenfold.bench.harness.load import Figures
from tenfold.client.cli.output import render_table


@dataclass(frozen=True, slots=True)
class Target:
    """One target and its measurement. The figure must be below the bound, or reach it if `at_least` is set."""

    name: str
    """Programs find a target in `--json` by its name, so a released one never changes."""
    unit: str
    bound: float
    at_least: bool
    figure: float | None = None
    rounds: list[Figures] = field(default_factory=list)
    """The raw figures of each repetition of the measurement, for the JSON report."""
    skip_reason: str = ""
    """Why nothing was measured or rated, such as a system to compare with that is not installed."""
    spread: tuple[float, float] | None = None
    """The lowest and the highest round, if the figure is a median of rounds."""
    label: str = ""
    """What people read instead of the name: the service, the quantity, and the baseline by which it is divided."""
    is_timed: bool = True
    """Whether a busy host distorts the figure."""

    @property
    def title(self) -> str:
        return self.label or self.name

    @property
    def met(self) -> bool | None:
        """Whether the figure meets the bound. None if it is skipped, or was not measured, which is not a pass."""
        if self.figure is None or self.skip_reason:
            return None
        return self.figure >= self.bound if self.at_least else self.figure < self.bound

    @property
    def verdict(self) -> str:
        """The text for the report. A missing figure is a failure, unless the target has a `skip_reason`."""
        if self.met is None:
            return f"skipped: {self.skip_reason}" if self.skip_reason else "NOT MEASURED"
        return "met" if self.met else "NOT MET"

    def to_document(self) -> dict[str, object]:
        """Return the target, its measurement and whether it is met, for the JSON report."""
        return {
            "name": self.name,
            "label": self.title,
            "unit": self.unit,
            "figure": None if self.figure is None else round(self.figure, 3),
            "spread": None if self.spread is None else [round(value, 3) for value in self.spread],
            "bound": self.bound,
            "bound_is": "at least" if self.at_least else "below",
            "met": self.met,
            "skipped": self.skip_reason,
            "rounds": self.rounds,
        }

    def to_row(self) -> list[object]:
        """Return the cells of a table row: the name, the figure, its unit, the bound and the verdict."""
        figure = "-" if self.figure is None else f"{self.figure:.2f}"
        comparison = ">=" if self.at_least else "<"
        return [self.title, figure, self.unit, f"{comparison} {self.bound:g}", self.verdict]


def ratio_at_least(
    name: str,
    bound: float,
    numerator: str,
    denominator: str,
    rounds: list[Figures],
    skip_reason: str = "",
    label: str = "",
) -> Target:
    """Return the target that the ratio of two named figures, as a median over the rounds, is at least `bound`.

    If `skip_reason` is not empty, the target has no figure and counts as skipped.
    """
    target = Target(name, "times", bound, at_least=True, rounds=rounds, skip_reason=skip_reason, label=label)
    if skip_reason:
        return target
    ratios = [figures[numerator] / figures[denominator] for figures in rounds]
    return replace(target, figure=median(ratios), spread=(min(ratios), max(ratios)))


def skip_timed(targets: Sequence[Target], reason: str) -> list[Target]:
    """Keep the figures, but rate none that depends on the speed of the host."""
    return [replace(one, skip_reason=reason) if one.is_timed and one.figure is not None else one for one in targets]


def render_targets(targets: Sequence[Target]) -> str:
    return render_table(("measurement", "result", "unit", "target", "verdict"), [target.to_row() for target in targets])


def describe_missed(targets: Sequence[Target]) -> str:
    """Return a message naming the targets that were neither met nor skipped, or "" if there are none."""
    names = [target.title for target in targets if not target.met and not target.skip_reason]
    return f"targets not met: {'; '.join(names)}" if names else ""
