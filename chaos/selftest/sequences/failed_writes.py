"""Tells a write that met a fault from one that never works. Neither has a reply to compare.

After healing, a *rerun* takes the writes of such a sequence again, on new objects, which no late request can reach. One
more failure proves nothing, since a busy host causes elections. If the same write fails in every rerun, although all
writes before it were answered each time, the guarantee is undecided.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Iterable, Iterator

from tenfold.chaos.selftest.sequences.replies import Failed
from tenfold.chaos.selftest.sequences.sequence import RunningSequence
from tenfold.chaos.selftest.sequences.steps import REMOVE, Script, Step
from tenfold.chaos.selftest.workloads.generic.clients import run_together

RERUN_PAUSES_S = (1.0, 2.0, 4.0)
"""The pauses between the reruns of one sequence. Together they outlast an election."""
SEQUENCES_PER_OPERATION_MAX = 3
"""One kill can end dozens of sequences, and a long run has many kills."""


class FailedWrites:
    """The sequences that a failed write has ended. `begin_again` returns a like sequence with new objects."""

    def __init__(self, begin_again: Callable[[Script], RunningSequence]) -> None:
        self._begin_again = begin_again
        self._under_faults: list[Script] = []
        self._after_healing: list[Script] = []

    def collect(self, sequence: RunningSequence, *, is_healed: bool) -> None:
        if script := sequence.up_to_failed_write:
            (self._after_healing if is_healed else self._under_faults).append(script)

    async def rerun(self) -> None:
        """Rerun the sequences together, and then those that failed again one at a time, without any other load."""
        suspects = []

        async def screen(script: Script) -> None:
            if await self._fails_again(script):
                suspects.append(script)

        await run_together(map(screen, self._select()))
        undecided_tables = set()
        for script in suspects:
            if script.table not in undecided_tables and await self._keeps_failing(script):
                undecided_tables.add(script.table)

    def _select(self) -> Iterator[Script]:
        counts: Counter[tuple[str, str]] = Counter()
        for script in (*_shortest_first(self._after_healing), *_shortest_first(self._under_faults)):
            operation = script.table, script.steps[-1].operation
            counts[operation] += 1
            if counts[operation] <= SEQUENCES_PER_OPERATION_MAX:
                yield script

    async def _keeps_failing(self, script: Script) -> bool:
        for count, pause_s in enumerate(RERUN_PAUSES_S, 1):
            await asyncio.sleep(pause_s)
            if not await self._fails_again(script, is_final=count == len(RERUN_PAUSES_S)):
                return False
        return True

    async def _fails_again(self, script: Script, *, is_final: bool = False) -> bool:
        sequence = self._begin_again(script)
        *earlier, failed = script.steps
        for step in earlier:
            if not await sequence.perform(step):
                sequence.has_ended = True
        is_answered = await sequence.perform(failed, inexcusable=Failed if is_final else None)
        if failed.operation != REMOVE:
            await sequence.perform(Step(REMOVE))
        await sequence.close()
        return not is_answered and sequence.up_to_failed_write is not None


def _shortest_first(scripts: Iterable[Script]) -> list[Script]:
    return sorted(scripts, key=lambda script: len(script.steps))
