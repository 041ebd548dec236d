"""Read which loopback ports have refused a connection in an isolated run, whichever process or library tried them.

isolation/enter.py leaves a raw socket open, in which the kernel queues the packet that answers each such attempt.
"""

from __future__ import annotations

import json
import os
import struct

NAMESPACE_VARIABLE = "TENFOLD_NAMESPACE"
"""Has the JSON that describes the namespace of an isolated command."""
PACKET_BYTES_MAX = 256
HEADER_LENGTH_MASK = 0x0F
"""Selects, in the first byte of an IPv4 packet, the length of its header in 32-bit words."""


class RefusedPorts:
    """Takes over the socket that `description`, the value of `NAMESPACE_VARIABLE`, names."""

    def __init__(self, description: str) -> None:
        self._descriptor: int | None = json.loads(description).get("refusals_descriptor")
        if self._descriptor is not None:
            os.set_inheritable(self._descriptor, False)
            os.set_blocking(self._descriptor, False)

    def take(self) -> set[int]:
        """Return the ports since the last call. The queue holds only some hundred packets, so call this often."""
        ports = set()
        while self._descriptor is not None:
            try:
                packet = os.read(self._descriptor, PACKET_BYTES_MAX)
            except OSError:  # The queue is empty, or a test has closed the descriptor.
                break
            tcp_start = 4 * (packet[0] & HEADER_LENGTH_MASK)
            (source_port,) = struct.unpack_from("!H", packet, tcp_start)
            ports.add(source_port)
        return ports
