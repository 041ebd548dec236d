"""Give each run of a test the data that its shared fixtures have created, without setting them up again.

A shared fixture is one whose scope is wider than a function. After each that writes, the data is saved as a *layer*.
Before a run, the layers of fixtures that have been torn down are dropped, and the top one is restored.
"""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from typing import NamedTuple

from tenfold.chaos.programs.gating.driver import Driver
from tenfold.chaos.programs.gating.node_gate import open_gates
from tenfold.chaos.programs.gating.pacing import Pacing
from tenfold.chaos.programs.in_process.pytest_plugin.messages import SCOPES, Phase, PhaseChange, Release, RepeatSetup
from tenfold.chaos.programs.pytest_explore.pytest_process import PytestProcess
from tenfold.cluster.local.local_cluster import LocalCluster
from tenfold.cluster.local.snapshot import Snapshot, SnapshotRefused

ALL_SCOPES = SCOPES[-1]
USELESS_RETRIES_MAX = 3
"""Fresh fixtures may be slow, so a suite with many broken tests does not get them for each."""
INITIAL = 0
"""Stands for a fixture in the first layer, which has the data of the setup command and of imports."""


class _Layer(NamedTuple):
    fixture: int
    snapshot: Snapshot | None
    """None if the data could not be saved, so that the fixture has to run again."""


class FixtureData:
    def __init__(self, process: PytestProcess, cluster: LocalCluster) -> None:
        self.has_old_fixtures = False
        """Whether any shared fixture was already set up when the current run began."""
        self.refusal = ""
        """Why some data could not be saved."""
        self._process = process
        self._cluster = cluster
        self._layers: list[_Layer] = []
        self._has_foreign_data = False  # that of a test, or of a fixture whose setup has not ended
        self._had_faults = False
        self._has_restored = False
        self._useless_retries = 0

    async def prepare(self, test: str | None, *, has_faults: bool = False, is_fresh: bool = False) -> None:
        """Tear down the fixtures that `test` cannot use, or all with `is_fresh`, and restore the data of the others."""
        if not self._layers:
            self._layers.append(_Layer(INITIAL, await self._save()))
        # A fault may have closed the connection of a transaction that a class keeps open, as Django's TestCase does.
        scope = ALL_SCOPES if is_fresh else "class" if self._had_faults else "function"
        self._had_faults = has_faults
        fixtures = await self._release(test, scope)
        if self._is_stale(fixtures):
            # A restore ends open transactions, so their fixtures have to go first.
            for wider in SCOPES[SCOPES.index(scope) + 1 :]:
                if self._process.transactions.is_any_open():
                    fixtures = await self._release(test, wider)
            if not await self._restore(fixtures):
                fixtures = await self._release(test, ALL_SCOPES)
                if not await self._restore(fixtures):
                    await self._cluster.reset()
                    await self._process.exchange(RepeatSetup())
            self._process.has_changed_data = False
            self._has_restored = True
        self.has_old_fixtures = bool(fixtures)

    async def note_phase(self, change: PhaseChange) -> None:
        """Save what a shared fixture has written. pytest waits meanwhile."""
        process = self._process
        if change.phase is Phase.SHARED_FIXTURE and not change.finished_fixture:
            self._has_foreign_data = process.has_changed_data
        elif change.finished_fixture and process.has_changed_data:
            snapshot = None if self._has_foreign_data else await self._save()
            self._layers.append(_Layer(change.finished_fixture, snapshot))
            process.has_changed_data = snapshot is None

    def may_have_broken_fixtures(self) -> bool:
        """Return whether a test whose ordinary run got a client's error should have another with fresh fixtures.

        A restore closes some connections, which a shared fixture may have kept.
        """
        return self.has_old_fixtures and self._has_restored and self._useless_retries < USELESS_RETRIES_MAX

    def note_retry(self, *, has_helped: bool) -> None:
        self._useless_retries += not has_helped

    def note_unwatched_run(self) -> None:
        self._process.has_changed_data = True

    async def _release(self, test: str | None, scope: str) -> Collection[int]:
        """Return the shared fixtures that are left."""
        self._process.begin_run()
        async with open_gates(self._cluster, Driver((), self._process, Pacing())):
            fixtures: list[int] = (await self._process.exchange(Release(test, scope))).fixtures
        return fixtures

    def _is_stale(self, fixtures: Collection[int]) -> bool:
        return self._process.has_changed_data or any(layer.fixture not in fixtures for layer in self._layers[1:])

    async def _save(self) -> Snapshot | None:
        try:
            return await self._cluster.snapshot()
        except SnapshotRefused as refusal:
            self.refusal = str(refusal)
            return None

    async def _restore(self, fixtures: Collection[int]) -> bool:
        """Return False if no layer has just the data of `fixtures`."""
        while len(self._layers) > 1 and self._layers[-1].fixture not in fixtures:
            if snapshot := self._layers.pop().snapshot:
                await self._cluster.discard_snapshot(snapshot)
        snapshot = self._layers[-1].snapshot
        if snapshot is None or any(layer.fixture not in fixtures for layer in self._layers[1:]):
            return False
        with suppress(SnapshotRefused):
            await self._cluster.restore(snapshot)
            return True
        return False
