"""What all adapters share."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

from ..messages import Cluster

HOST = "127.0.0.1"
LOOPBACK_NAMES = ("", "localhost", HOST, "0.0.0.0", "::1")
"""The hosts with which a client means this host."""


@dataclass
class Context:
    """The cluster, and what the adapters have noticed so far."""

    cluster: Cluster
    in_use: set[str] = field(default_factory=set)
    """The names, for the summary, of the adapters that have changed something."""
    tried_ports: set[int] = field(default_factory=set)
    """The loopback ports that clients have asked for, and that no adapter has replaced."""
    aws_hosts: dict[str, str] = field(default_factory=dict)
    """The first label of each AWS service's host name, by its id in botocore's events."""


Patches = Mapping[str, Callable[[Any, Context], None]]
"""The function that patches each module."""
