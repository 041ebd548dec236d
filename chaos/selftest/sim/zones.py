"""The zone writers of a simulated timeline; see `recovery/zone_writers.py`."""

import asyncio
import io
from contextlib import suppress

import msgspec

from tenfold.chaos.selftest.checkers.outages import measure_silences
from tenfold.chaos.selftest.checkers.zones import ZoneFigures, measure_zones
from tenfold.chaos.selftest.history import History, Recorder, make_header, parse_history
from tenfold.chaos.selftest.recovery.zone_writers import ZoneWriters
from tenfold.chaos.selftest.sim.cluster import SimCluster
from tenfold.chaos.selftest.sim.runtime.clock import HostClock
from tenfold.chaos.selftest.sim.runtime.loop import Process
from tenfold.client.core.tasks import cancel_and_wait
from tenfold.cluster.errors import Unreachable
from tenfold.cluster.limits import DEFAULT


class SimulatedZoneWriters:
    """Runs a writer on a machine of its own in each zone. Their history is separate from those of the workloads."""

    def __init__(self, cluster: SimCluster, unit_s: float, workload_recorder: Recorder) -> None:
        self._cluster = cluster
        self._file = io.BytesIO()
        zones = {node: zone for node, zone in cluster.zones.items() if zone}
        header = make_header(0, {"topology": msgspec.to_builtins(cluster.topology)}, {"zones": zones})
        self._recorder = Recorder(self._file, header, workload_recorder.now_ns, start=0, buffered=False)
        self._writers = ZoneWriters(self._recorder, cluster.shards, self._voters_of, unit_s)
        self._tasks: list[asyncio.Task[None]] = []

    def _voters_of(self, shard: int) -> list[list[str]]:
        return [[node for node in self._cluster.hosts if self._cluster.replica_id_on(node, shard)]]

    def start(self) -> None:
        cluster = self._cluster
        for position in range(len(cluster.topology.client_zones(cluster.zones.values()))):
            process = Process(f"z{position + 1}", HostClock(cluster.loop))
            zone = cluster.place_client(process.host, position)
            self._tasks.append(cluster.loop.start(process, self._write(process, zone), "zone writer"))

    async def _write(self, process: Process, zone: str) -> None:
        addresses = list(self._cluster.network.names)
        client = self._cluster.client(process.host, addresses, process.clock, zone=zone, limits=DEFAULT)
        with suppress(Unreachable):  # The timeline has stopped every node from the start.
            async with client:
                await self._writers.run(zone, client)

    async def close(self) -> None:
        if tasks := self._tasks:
            self._tasks = []
            await cancel_and_wait(tasks)

    def measure(self, faults: History) -> dict[str, ZoneFigures]:
        """Return the figures by zone. `faults` is the history of a workload, which has the steps of the timeline."""
        writes = parse_history(self._file.getvalue().split(b"\n"))
        history = msgspec.structs.replace(writes, faults=faults.faults, end_ns=faults.end_ns)
        return measure_zones(history, measure_silences(history))
