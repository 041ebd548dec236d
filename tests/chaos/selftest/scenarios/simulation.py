"""Runs journeys against simulated nodes, in virtual time."""

import itertools
from types import SimpleNamespace
from unittest.mock import patch

from tenfold.chaos.base.verdicts import Verdict
from tenfold.chaos.nemesis.entry import Entry
from tenfold.chaos.selftest.bugs.patch import Patch
from tenfold.chaos.selftest.scenarios.findings import check_scenario
from tenfold.chaos.selftest.scenarios.runner import ScenarioRunner
from tenfold.chaos.selftest.scenarios.scenario import journeys
from tenfold.chaos.selftest.scenarios.stage import Stage
from tenfold.chaos.selftest.service import scenarios_of
from tenfold.chaos.selftest.sim import run
from tenfold.chaos.selftest.sim.runtime.clock import WALL_START_MS, HostClock
from tenfold.chaos.selftest.sim.services.blob.sidecar import BlobSidecar
from tenfold.chaos.selftest.sim.services.cache.sidecar import CACHE_PATCHES, CacheSidecar
from tenfold.chaos.selftest.sim.workloads.base import SimulatedWorkload
from tenfold.client.blob import bodies, files
from tenfold.cluster.formats import chunks
from tenfold.cluster.limits import DEFAULT
from tenfold.node.engines.blob.chunk_service import ChunkService

PLAIN_MASTER_KEYS = SimpleNamespace(new=lambda: (bytes(32), bytes(32), "1"), open=lambda sealed, master: sealed)
"""Simulated nodes have no file of master keys."""
SIDECARS = {"blob": [BlobSidecar], "cache": [CacheSidecar]}
FAULTS = (
    Entry("kill", "leader", at_s=2, for_s=2),
    Entry("pause", "leader", at_s=14, for_s=3),
    Entry("kill", "n1", at_s=22, for_s=3, further_targets=("n2",)),
    Entry("partition", "leader", at_s=32, for_s=3),
    Entry("kill", "leader", at_s=42, for_s=2),
    Entry("kill", "n1", at_s=52, for_s=3, further_targets=("n2", "n3")),
)


class SimulatedJourneys(SimulatedWorkload):
    name = "journeys"
    timeout_s = 400.0

    @property
    def patches(self):
        return [
            *CACHE_PATCHES,
            Patch(HostClock, "wall_ms", lambda clock: WALL_START_MS + int(1000 * self.cluster.loop.now)),
            Patch(chunks, "REPLICATED_CHUNK_BYTES", 2 * chunks.BLOCK_BYTES),
            Patch(bodies, "CHUNK_BYTES", 2 * chunks.BLOCK_BYTES),
            Patch(ChunkService, "_master_keys", PLAIN_MASTER_KEYS),
            Patch(files, "PART_BYTES", 5 << 20),
        ]

    async def start(self):
        cluster = self.cluster
        cluster.add_client_processes(1)
        (process,) = cluster.client_processes
        names = (f"journeys/{number}" for number in itertools.count())

        def new_client(deadline_s):
            addresses = list(cluster.network.names)
            return cluster.client(next(names), addresses, process.clock, deadline_s=deadline_s, limits=DEFAULT)

        self._driver = ScenarioRunner(Stage(self.recorder, new_client, cluster.shards, self._seed), self.scenarios)
        await cluster.loop.start(process, self._driver.open(), "journeys")
        return cluster.loop.create_task(self._driver.run(), name="load")

    async def read_back(self):
        await super().read_back()
        await self.close()

    def check_partial_history(self):
        return []

    def check_history(self, *, complete):
        return Verdict.OK, 0, []


def journeys_of(service):
    return [scenario for scenario in scenarios_of([service]) if scenario.is_journey]


def simulate(service, *programs, seed=1, duration_s=6, faults=FAULTS):
    """Return the findings of a service's journeys, or of the given ones."""

    class Workload(SimulatedJourneys):
        sidecar_factories = SIDECARS.get(service, ())

    own = journeys_of(service)
    Workload.scenarios = journeys(own[0].guarantee, *programs) or own
    timeline = tuple(entry for entry in faults if entry.at_s < duration_s)
    options = run.Options(seed, duration_s, 3, 2, schedule=(), shipped_limits=True, timeline=timeline)
    with patch.object(run, "load_workload", lambda name: Workload):
        simulation = run.Run(options)
    result = simulation.execute()
    assert result.verdict == "ok", "\n".join(result.reasons)
    return check_scenario(simulation.workload.history(), own[0])
