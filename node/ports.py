"""What a node gets from its process or from the simulator. cluster/ports.py defines the individual interfaces."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple, Protocol

from tenfold.cluster.ports import Clock, Dial, Disk, Handlers, Random, Spawn, State
from tenfold.node.faults.node_faults import NodeFaults
from tenfold.node.metrics.events import RecentEvents
from tenfold.node.metrics.requests import RequestCounters


class ProcessStats(NamedTuple):
    """The resource usage of the node's process. All zeros in the simulator."""

    pid: int = 0
    resident_bytes: int = 0
    cpu_seconds: float = 0.0


class RpcServer(Protocol):
    """The gRPC server of a process, or its simulated counterpart."""

    async def start(self) -> int:
        """Start listening and return the port."""

    async def stop(self, grace_s: float) -> None:
        """Stop, after giving calls in progress `grace_s` seconds to finish."""


@dataclass(slots=True)
class Ports:
    """Everything that differs between a real process and the simulator."""

    disk: Disk
    open_state: Callable[[], State]
    dial: Dial
    serve: Callable[[Handlers, str], RpcServer]
    clock: Clock
    random: Random
    spawn: Spawn
    boot_id: str
    process: Callable[[], ProcessStats] = ProcessStats
    protocol_ports: Mapping[str, int] = field(default_factory=dict)
    faults: NodeFaults | None = None
    requests: RequestCounters = field(default_factory=RequestCounters)
    recent_events: RecentEvents = field(default_factory=RecentEvents)
