"""A node's fault table, together with the parts that apply its infrastructure rules."""

from __future__ import annotations

from tenfold.node.faults.clock import NodeClock
from tenfold.node.faults.disk import DiskFaults
from tenfold.node.faults.network import Network
from tenfold.node.faults.table import FaultTable


class NodeFaults(FaultTable):
    """A real process builds its ports from `network`, `disk` and `clock`. The simulator has faults of its own."""

    def __init__(self, node: str) -> None:
        super().__init__(node)
        self.network = Network(self)
        self.disk = DiskFaults(self)
        self.clock = NodeClock(self)
