"""Runs the steps of one sequence against its specification or twin. `findings.py` describes the recorded events."""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from functools import partial
from typing import NamedTuple, cast

import msgspec

from tenfold.chaos.selftest.history import SEQUENCE, EventType, Json, Recorder
from tenfold.chaos.selftest.sequences.conformance import Difference
from tenfold.chaos.selftest.sequences.replies import (
    DataLost,
    Failed,
    Incomparable,
    NotServed,
    abbreviate,
    is_wrong,
    locate_difference,
    to_json,
)
from tenfold.chaos.selftest.sequences.specified_table import SpecifiedTable
from tenfold.chaos.selftest.sequences.steps import CONTENTS, TOO_OLD, Comparison, Loss, Script, Step, sequence_name
from tenfold.chaos.selftest.sequences.table import Role, Table, reply_of
from tenfold.chaos.selftest.workloads.generic.clients import TaskStarter
from tenfold.client.client import Client
from tenfold.cluster.errors import TenfoldError

CALL_DEADLINE_S = 20.0
"""The clients outwait most faults, since an unknown outcome ends a sequence."""
WAITED_OUT_S = 0.9 * CALL_DEADLINE_S
"""A client may give up shortly before its deadline."""
STEP_TIMEOUT_S = 60.0
AGE_S_MAX = 240.0
"""An older sequence is not compared any more, because the services' own timers, from five minutes up, could end."""


class Stage(NamedTuple):
    """What the sequences of a run share."""

    recorder: Recorder
    new_client: Callable[[], Client]
    """Creates another client of the cluster."""
    start_on_twin: TaskStarter
    count_faults: Callable[[], int]
    wait_for_fault: Callable[[int], Awaitable[None]]
    """Waits for a few seconds, or until there have been more faults than this."""
    elapsed_s: Callable[[], float]
    compared_steps: Counter[str]
    """By service."""


class RunningSequence:
    """One sequence, which has a twin unless its table is a `SpecifiedTable`.

    It ends at its first difference, or at a write with an unknown outcome that no specification can follow.
    """

    def __init__(self, stage: Stage, cluster: Table, twin: Table | None) -> None:
        self.service = cluster.service
        self.can_retry = cluster.can_retry
        self.shards = cluster.shards
        self.has_ended = False
        self.faults_checked = stage.count_faults()
        """The number of faults before the last comparison of the contents."""
        self.twin_latency_s = 0.0
        """Without a twin, it stays 0."""
        self.up_to_failed_write: Script | None = None
        """All its writes, if the last one has failed."""
        self._writes: list[Step] = []
        self._stage = stage
        self._cluster = cluster
        self._twin = twin
        self._began_s = stage.elapsed_s()
        self._losing_client: Client | None = None
        self._reads = {CONTENTS, *(name for name, entry in cluster.operations().items() if entry.role is Role.READS)}

    @property
    def age_s(self) -> float:
        return self._stage.elapsed_s() - self._began_s

    async def perform(self, step: Step, *, inexcusable: type[Incomparable] | None = None) -> bool:
        """Run a step unless the sequence has ended. Return False if the step could not be compared.

        A reason of the type `inexcusable` leaves the guarantee undecided.
        """
        if self.has_ended:
            return True
        stage = self._stage
        step = msgspec.structs.replace(step, at_s=round(stage.elapsed_s(), 3))
        faults = stage.count_faults()
        table = self._cluster
        comparison = partial(Comparison, table.name, table.number, step, faults, is_specified=self._twin is None)
        is_write = step.operation not in self._reads
        if is_write:
            self._writes.append(Step(step.operation, step.arguments))
            self.has_ended = True  # until its outcome is known, also if it is cancelled
        calls = self._cluster.calls
        calls.begin_step()
        try:
            twin, cluster = await self._ask_both(step)
        except Incomparable as reason:
            self._record("info", comparison(), note=str(reason), final=isinstance(reason, inexcusable or ()))
            if is_write and isinstance(reason, Failed):
                self.up_to_failed_write = Script(table.name, table.number, tuple(self._writes))
                if isinstance(table, SpecifiedTable) and not table.has_lost_track:
                    self.has_ended = False
                    calls.carry_over()
            return False
        if self.age_s > AGE_S_MAX:
            self.has_ended = True
            self._record("info", comparison(), note=TOO_OLD)
            return True
        self.has_ended = locate_difference(twin, cluster) is not None
        calls.end_step(keeps_calls=is_write or self.has_ended)
        if not self.has_ended and twin == cluster:
            twin, cluster = abbreviate(twin), abbreviate(cluster)
        if self.has_ended:
            differing = comparison(twin, cluster, calls.program(), sorted(table.shards()))
            if differing.is_specified:
                differing = msgspec.structs.replace(differing, faults=stage.count_faults())
            self._record("ok", differing)
        else:
            self._record("ok", comparison(twin, cluster))
        stage.compared_steps[self.service] += 1
        if step.operation == CONTENTS:
            self.faults_checked = faults
        return True

    def _record(self, type: EventType, comparison: Comparison, **fields: Json) -> None:
        name = sequence_name(comparison.table, comparison.number)
        self._stage.recorder.record(SEQUENCE, type, self.service, key=name, result=comparison, **fields)

    async def _ask_both(self, step: Step) -> tuple[Json, Json]:
        """Return the reply of the twin or specification, and that of the cluster. Raises Incomparable."""
        if self._twin is None:
            return await self._ask_specification(cast(SpecifiedTable, self._cluster), step)
        on_twin = self._stage.start_on_twin(self._ask(self._twin, step), "twin")
        twin, cluster = await asyncio.gather(on_twin, self._ask(self._cluster, step), return_exceptions=True)
        if isinstance(twin, Incomparable):
            # One timeout of the twin says nothing about the cluster, but both may share a write that never works.
            have_both_failed = isinstance(twin, Failed) and isinstance(cluster, Failed)
            raise (Failed if have_both_failed else Incomparable)(f"on the twin: {twin}")
        if isinstance(twin, BaseException):  # No fault is involved, so the table is wrong.
            raise twin
        if isinstance(cluster, Incomparable | asyncio.CancelledError):
            raise cluster
        return twin, f"exception {cluster!r}" if isinstance(cluster, BaseException) else cluster

    async def _ask_specification(self, table: SpecifiedTable, step: Step) -> tuple[Json, Json]:
        table.replies, table.has_lost_track = [], False
        try:
            result = await self._ask(table, step)
        except Difference as difference:
            return difference.allowed, difference.actual
        except Incomparable:
            raise
        except Exception as error:
            return "no such exception", f"exception {error!r}"
        replies = result if is_wrong(result) else to_json(table.replies, {})
        return replies, replies

    async def _ask(self, table: Table, step: Step) -> Json:
        try:
            async with asyncio.timeout(STEP_TIMEOUT_S):
                if step.loss is not Loss.NONE and table is self._cluster:
                    table.use_client(await self._prepare_loss(step.loss))
                reply = await reply_of(getattr(table, step.operation)(**step.arguments))
            return to_json(reply, table.normalisers)
        except DataLost as loss:
            return loss.reply
        except (TenfoldError, OSError) as error:
            has_waited = self._stage.elapsed_s() - step.at_s >= WAITED_OUT_S
            raise (NotServed if has_waited else Failed)(str(error) or type(error).__name__) from None
        finally:
            if table is self._twin:
                self.twin_latency_s = self._stage.elapsed_s() - step.at_s
            if step.loss is not Loss.NONE:
                table.use_client(table.side.client)

    async def _prepare_loss(self, loss: Loss) -> Client:
        """Return the sequence's own client, which loses its next replies. It stays open, because it may hold a lock."""
        stage = self._stage
        lost_replies = self._cluster.lost_replies
        next_fault = partial(stage.wait_for_fault, stage.count_faults())
        lost_replies.begin_step(next_fault if loss is Loss.IN_FAULT else None)
        if self._losing_client is None:
            client = stage.new_client()
            lost_replies.attach(client)
            await client.start()
            self._losing_client = client
        return self._losing_client

    async def close(self) -> None:
        self.has_ended = True
        await self._cluster.close()
        if self._twin is not None:
            await self._stage.start_on_twin(self._twin.close(), "twin")
        if self._losing_client is not None:
            await self._losing_client.close()
