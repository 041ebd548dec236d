"""Names the phases of an experiment, and estimates their lengths for the progress bar.

A run takes longer than its `--duration`, because every kind of fault runs at least once, and the cluster must recover
from each. The constants are typical of two cores. Nothing but the display depends on them.
"""

from __future__ import annotations

from tenfold.chaos.nemesis.catalog import fault_named
from tenfold.chaos.selftest.experiment.options import Options
from tenfold.chaos.selftest.progress import Phase
from tenfold.cluster.renamed import standard_fault_name

START_S = 8.0
HEALING_S = 4.0
FAULT_S = 8.0
"""One fault or round, with the recovery from it."""
SLOWDOWN_WITH_MANY_WORKLOADS = 2.5

CHECKING = Phase("checking the history", 4.0)
READING_BACK = Phase("reading the data back", 7.0, CHECKING.remaining_s)
"""In a run with few workloads."""


def _slowdown(options: Options) -> float:
    return SLOWDOWN_WITH_MANY_WORKLOADS if options.has_many_workloads else 1.0


def starting_phase(options: Options) -> Phase:
    return Phase(
        "preparing the cluster and the clients", START_S * _slowdown(options), fault_phases(options)[0].remaining_s
    )


def reading_phase(options: Options) -> Phase:
    return Phase(str(READING_BACK), READING_BACK.expected_s * _slowdown(options), READING_BACK.later_s)


def healing_phase(reading: Phase) -> Phase:
    return Phase("healing the cluster", HEALING_S, reading.remaining_s)


def fault_phases(options: Options) -> list[Phase]:
    """Return the phase of the scheduled faults, if the run has one, and then one for each fault that has rounds."""
    fault_s = FAULT_S * _slowdown(options)
    parts: list[tuple[str, float]] = []
    if options.has_schedule:
        kinds = [name for name in options.faults if not fault_named(name).rounds]
        names = dict.fromkeys(map(standard_fault_name, [*kinds, *(entry.kind for entry in options.timeline)]))
        text = f"injecting faults: {', '.join(names)}" if names else "running without faults"
        parts.append((text, max(options.schedule_s, len(kinds) * fault_s) + (FAULT_S if kinds else 0)))
    for name in options.faults:
        if rounds := fault_named(name).rounds:
            expected_s = options.rounds * fault_s or rounds.weight * options.share_s + fault_s
            parts.append((f"injecting faults: {standard_fault_name(name)}", expected_s))
    healing = healing_phase(reading_phase(options))
    return [
        Phase(text, expected_s, healing.remaining_s + sum(later_s for _, later_s in parts[position:]))
        for position, (text, expected_s) in enumerate(parts, 1)
    ]
