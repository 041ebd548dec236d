"""Run one step of a fault, and record it in the history before it starts and after it ends.

A step is one action on the cluster, such as killing a node, restarting it, or waiting for a repair. The history is the
log of a chaos run that the checkers read. It gets an `invoke` event for each step, followed by `ok` or `fail`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import TypeVar

from tenfold.chaos.base.convergence import RecoveryError
from tenfold.chaos.selftest.history import Recorder
from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.renamed import standard_fault_name

R = TypeVar("R")


class StepRunner:
    """Runs and records steps. `progress` gets one line for each step that succeeds."""

    def __init__(self, recorder: Recorder, progress: Callable[[str], None]) -> None:
        self._recorder = recorder
        self._progress = progress

    async def run(
        self, step: str, node: str, work: Awaitable[R], *, within_s: float | None = None, note: str = ""
    ) -> R:
        """Await `work` as `step` on `node`, and record it. Raises RecoveryError if it fails or exceeds `within_s`.

        `step` is the name that the history records, such as `kill`. `note` is free text for the step's first event.
        `within_s` is the time limit in seconds, or None for no limit.

        Return the result of `work`. Only a timeout or a TenfoldError is recorded as a failure; any other exception
        passes through.
        """
        self._recorder.record_fault("invoke", step, node=node, note=note or None)
        try:
            async with asyncio.timeout(within_s):
                result = await work
        except TimeoutError:
            reason = "timed out" if within_s is None else f"did not finish within {within_s:g} s"
            raise self._record_failure(step, node, reason) from None
        except TenfoldError as error:
            raise self._record_failure(step, node, error.message) from error
        self._recorder.record_fault("ok", step, node=node)
        self._progress(f"{standard_fault_name(step)} {node}: done")
        return result

    async def run_on_all(self, step: str, nodes: Sequence[str], work: Awaitable[R], *, fault: str | None = None) -> R:
        """Await `work`, and record it as `step` on each of `nodes`. `fault` names the joint fault that it injects."""
        for node in nodes:
            self._recorder.record_fault("invoke", step, node=node, value=fault)
        try:
            result = await work
        except TenfoldError as error:
            raise self._record_failure(step, ", ".join(nodes), error.message) from error
        for node in nodes:
            self._recorder.record_fault("ok", step, node=node, value=fault)
        return result

    def record_joint_fault(self, fault: str, nodes: Sequence[str], note: str) -> None:
        """Record that a fault has hit all of `nodes`."""
        self._recorder.record_fault("ok", fault, note=note)
        self._progress(f"{fault} {', '.join(nodes)}: {note}")

    def record_recovery(self, node: str) -> None:
        """Record that a node has caught up after its fault was undone."""
        self._recorder.record_fault("ok", "recovered", node=node)
        self._progress(f"{node} has caught up")

    def _record_failure(self, step: str, node: str, problem: str) -> RecoveryError:
        """Record that a step failed, and return the error for the caller to raise."""
        self._recorder.record_fault("fail", step, node=node, error=problem)
        return RecoveryError(f"{standard_fault_name(step)} of {node} failed: {problem}")
