"""Count the TCP connections between the user's processes and the nodes of a local cluster."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping

import psutil

NATIVE = "native"
"""The protocol of Tenfold's own client, which connects to a node's own port."""


def count_connections(
    clients: Iterable[psutil.Process], nodes: Mapping[str, psutil.Process], protocols: Mapping[int, str]
) -> dict[str, Counter[str]]:
    """Count the clients' connections by node and by protocol. `protocols` names the protocol of each port."""
    client_ends = {ports for process in clients for ports in tcp_connections(process)}
    counts = {}
    for node, process in nodes.items():
        # A node sees each of the clients' connections with its two ports swapped.
        ports = (local for local, remote in tcp_connections(process) if (remote, local) in client_ends)
        counts[node] = Counter(protocols.get(port, NATIVE) for port in ports)
    return counts


def tcp_connections(process: psutil.Process) -> list[tuple[int, int]]:
    """Return the local and the remote port of each TCP connection of a process, or [] if they cannot be read."""
    try:
        connections = process.net_connections("tcp")
    except psutil.Error:
        return []
    return [(conn.laddr.port, conn.raddr.port) for conn in connections if conn.laddr and conn.raddr]
