"""Defines the `edge` workload, which sends requests through the edge, Tenfold's HTTP gateway, during faults.

It uses aiohttp, so it runs on real processes and not in the simulator. The registry of workloads finds `WORKLOAD`.
"""

from tenfold.chaos.selftest.workloads.generic.interface import WorkloadSpec
from tenfold.extensions.edge.checks.edge.checker import GUARANTEES, check_history
from tenfold.extensions.edge.checks.edge.clients import EdgeClients

WORKLOAD = WorkloadSpec(
    EdgeClients, check_history, simulated=False, guarantees=GUARANTEES, is_heavy=True, default_faults="rolling"
)
