"""The final data of the runs without faults, and which of it may serve as the baseline.

A race can lose an update in a clean run too. Its result must not pass for a value that varies harmlessly.
"""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from typing import NamedTuple

from tenfold.chaos.programs.explore import vocabulary
from tenfold.chaos.programs.explore.comparison import Baseline, Dump
from tenfold.chaos.programs.explore.evidence import Interleaving, find_overwrites
from tenfold.chaos.programs.explore.excuses import Excuse
from tenfold.chaos.programs.explore.runs import Run
from tenfold.chaos.programs.explore.sentences import describe_request
from tenfold.cluster.ports import Clock

SAMPLES_MIN = 2
"""One run cannot show which values are random."""


class _Sample(NamedTuple):
    data: Dump
    overwrites: Sequence[Interleaving]


class _Race(NamedTuple):
    """An overwrite of data that varies, in the sample at `position`."""

    position: int
    overwrite: Interleaving
    variation: Excuse


class Samples:
    def __init__(self, ignored: Sequence[str], clock: Clock) -> None:
        self.initial: Dump = ()
        """The data after the setup."""
        self._ignored = ignored
        self._clock = clock
        self._clean: list[_Sample] = []
        self._reordered: list[Dump] = []

    def add_clean(self, run: Run) -> None:
        if run.data is not None:
            self._clean.append(_Sample(run.data, find_overwrites(run.trace)))

    def add_reordered(self, data: Dump) -> None:
        """Add the data of a run in which one process started late, and whose clients did not interleave."""
        self._reordered.append(data)

    def baseline_of(self, dumps: Sequence[Dump], reordered: Sequence[Dump] = ()) -> Baseline:
        now_s = self._clock.wall_ms() / 1000
        return Baseline(dumps, self._ignored, now_s=now_s, reordered=reordered, initial=self.initial)

    def baseline(self) -> Baseline | None:
        """Return what the runs agree on. Those in which a race has changed the data are left out if enough remain."""
        if not self._clean:
            return None
        everything = self.baseline_of([sample.data for sample in self._clean], self._reordered)
        races = self._find_races(everything)
        unaffected = self._without(races)
        return self.baseline_of(unaffected, self._reordered) if races and len(unaffected) >= SAMPLES_MIN else everything

    def describe_race(self) -> str:
        """Return why the baseline cannot be trusted, or "" if it can."""
        if not any(sample.overwrites for sample in self._clean):
            return ""
        races = self._find_races(self.baseline_of([sample.data for sample in self._clean], self._reordered))
        if not races or len(self._without(races)) >= SAMPLES_MIN:
            return ""
        _, (read, _, write), variation = races[0]
        return (
            f"the program has a race without any fault: two clients get the same answer to {describe_request(read)}, "
            f"and both write, the second with {describe_request(write)}. For {variation.place}, {variation.evidence}; "
            f"add a --check that says which is right, or --ignore {shlex.quote(variation.place)}"
        )

    def _find_races(self, baseline: Baseline) -> list[_Race]:
        return [
            _Race(position, overwrite, variation)
            for position, sample in enumerate(self._clean)
            for overwrite in sample.overwrites
            for record, variation in baseline.varying
            if vocabulary.touches(overwrite.write, record)
        ]

    def _without(self, races: Sequence[_Race]) -> list[Dump]:
        affected = {race.position for race in races}
        return [sample.data for position, sample in enumerate(self._clean) if position not in affected]
