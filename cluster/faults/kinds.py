"""The kinds of faults."""

from __future__ import annotations

from enum import StrEnum


class Kind(StrEnum):
    """What a rule does. The values are the names of the `tenfold fault` commands."""

    PARTITION = "partition"
    LATENCY = "latency"
    SLOW_DISK = "slow-disk"
    DISK_FULL = "disk-full"
    CLOCK = "clock"
    THROTTLE = "throttle"
    ERROR = "error"
    SLOW = "slow"
    LOSE_REPLY = "lose-reply"
    DUPLICATE = "duplicate"
    STALE_READS = "stale-reads"


INFRASTRUCTURE_KINDS = frozenset((Kind.PARTITION, Kind.LATENCY, Kind.SLOW_DISK, Kind.DISK_FULL, Kind.CLOCK))
"""The kinds that affect a node's network, disk or clock."""

ENDPOINT_KINDS = frozenset(Kind) - INFRASTRUCTURE_KINDS
"""The kinds that affect single requests of one protocol."""


class Direction(StrEnum):
    """Which traffic a network fault affects, seen from the rule's nodes."""

    IN = "in"
    OUT = "out"
    BOTH = "both"
