"""Defines the `edge` workload, which sends requests through the edge, Tenfold's HTTP gateway, during faults.

It uses aiohttp, so it runs on real processes and not in the simulator. The registry of workloads finds `WORKLOAD`.
"""

from __future__ import annotations

from tenfold.chaos.selftest.services.edge.checker import GUARANTEES, check_history
from tenfold.chaos.selftest.services.edge.clients import EdgeClients
from tenfold.chaos.selftest.workloads.generic.interface import WorkloadSpec

WORKLOAD = WorkloadSpec(EdgeClients, check_history, simulated=False, guarantees=GUARANTEES)
