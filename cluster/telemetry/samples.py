"""What one poll of a cluster returns. `msgspec.json.encode` turns any of these into JSON."""

from enum import StrEnum

import msgspec

from tenfold.cluster.telemetry.events import Event


class NodeState(StrEnum):
    """How a node reacted to the poll."""

    UP = "up"
    UNRESPONSIVE = "unresponsive"  # no reply in time: it is paused or overloaded
    DOWN = "down"  # nothing listens at its address
    REFUSING = "refusing"  # it replied with an error, so it runs, but nothing else is known


UNREACHABLE = (NodeState.UNRESPONSIVE, NodeState.DOWN)


class NodeSample(msgspec.Struct, frozen=True):
    """One node. The fields from `incarnation` on are known only while it is up."""

    node: str
    address: str
    state: NodeState
    membership: str = ""
    """Its state in the shard map: up, joining, suspect, down or leaving. Empty if the map does not list it."""
    zone: str = ""
    incarnation: int = 0
    pid: int = 0
    peers_up: tuple[str, ...] = ()
    resident_bytes: int = 0
    log_bytes: int = 0
    cpu_cores: float = 0.0
    """The CPU time that it used per second since its last reply."""
    disk_full: bool = False
    trouble: str = ""
    """Why it is unhealthy although it answers, such as a disk that hangs."""
    has_telemetry: bool = False
    """False if it reports neither traffic nor events, because the caller is no administrator."""
    delivery_problems: tuple[str, ...] = ()
    """A sentence for each backlog of the shards that it leads, and for each destination of discarded messages."""
    refusal: str = ""
    """The error with which it refused the poll or, if it is up, only its traffic and events."""
    lost_peers: tuple[str, ...] = ()
    """The nodes with which it has had no contact for a while."""


class ReplicaSample(msgspec.Struct, frozen=True):
    """One replica that the shard map lists."""

    node: str
    stage: str
    """voter, learner or leaving."""
    role: str
    """leader, follower, candidate, quarantined and so on. Empty if its node did not report it."""
    applied_index: int
    lag: int | None
    """How many committed entries it lacks. None if it has answered neither the poll nor the present leader."""


class ShardSample(msgspec.Struct, frozen=True):
    """One shard. `leader` is empty if no node that replied leads it."""

    shard: int
    leader: str
    term: int
    commit_index: int
    replicas: tuple[ReplicaSample, ...]
    requests_per_s: float = 0.0
    """The reads and writes that its replicas received per second since the previous sample."""


class Traffic(msgspec.Struct, frozen=True):
    """The requests that all nodes answered since the previous sample. Quantiles are estimated from buckets."""

    protocol: str
    operation: str
    """Empty in the total of a protocol."""
    requests: int
    errors: int
    requests_per_s: float
    errors_per_s: float
    p50_s: float
    p99_s: float


class PostgresSample(msgspec.Struct, frozen=True):
    """The Postgres primary. `primary` is empty if Postgres has not started, or if it has lost its primary."""

    primary: str = ""
    has_lost_primary: bool = False
    broken_connections: int = 0
    """The connections that the loss of a primary has broken since the previous sample."""


class Sample(msgspec.Struct, frozen=True):
    """The cluster at the Unix time `time_s`, and what happened since the previous sample.

    The first sample has no traffic, but it has all the events that the nodes still remember.
    """

    time_s: float
    epoch: int
    nodes: tuple[NodeSample, ...]
    shards: tuple[ShardSample, ...]
    protocols: tuple[Traffic, ...]
    operations: tuple[Traffic, ...]
    events: tuple[Event, ...]
    postgres: PostgresSample = PostgresSample()
