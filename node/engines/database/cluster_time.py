"""Gives stores the time on which the nodes agree (node/transport/cluster_clock.py), through two SQL functions.

A store whose ages must also grow while the cluster is down cannot use shard time. It passes a proposed Unix time, such
as that of a request's sender, through these functions. A database outside a node has no witnesses, and accepts any
proposal.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import apsw

from tenfold.cluster.ports import Clock
from tenfold.node.transport.cluster_clock import ClusterClock

TOLERATED_LAG_MS = 1000
"""A proposal is always a little old when it arrives."""


def register_cluster_time(connection: apsw.Connection, clock: Clock | None) -> None:
    """Add `earliest_ms()` and `latest_ms()` to a connection. They return NULL unless `clock` has cluster time."""
    create_function: Callable[..., None] = connection.create_scalar_function
    create_function("earliest_ms", clock.earliest_ms if isinstance(clock, ClusterClock) else lambda: None, numargs=0)
    create_function("latest_ms", clock.latest_ms if isinstance(clock, ClusterClock) else lambda: None, numargs=0)


def start_of_age_ms(sql: Callable[..., Any], proposed_ms: int) -> int:
    """Return the time from which the age of something new counts: cluster time, if the proposal is clearly earlier."""
    latest_ms: int = sql("SELECT coalesce(latest_ms(), ?)", (proposed_ms,)).get
    return latest_ms if latest_ms - proposed_ms > TOLERATED_LAG_MS else proposed_ms


def confirmed_now_ms(sql: Callable[..., Any], proposed_ms: int) -> int:
    """Return the time by which something may be deleted for its age. It is 0 while no second node confirms one."""
    earliest_ms: int = sql("SELECT coalesce(earliest_ms(), ?)", (proposed_ms,)).get
    return earliest_ms
