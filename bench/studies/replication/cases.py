"""The cases of the replication benchmark, and the theoretical minimum latency of each.

A case is one measurement: a kind of request (`Work`), sent as a given load to a cluster with given faults (`Setup`).
"""

from dataclasses import dataclass, replace
from enum import StrEnum

from tenfold.bench.harness.cluster import VALUE_BYTES

BASE_REPLICAS = 3
"""The replication factor of every measurement that does not vary it."""
ERASURE_CODING_NODES_MIN = 3
"""With fewer nodes, `erasure_code` has no parity fragment and would tolerate no failure."""
SLOW_FOLLOWER_MS = 40.0
"""How much longer each fsync of a slow follower takes."""


class Work(StrEnum):
    """A kind of request. The values are shown in reports."""

    PUT = "put"
    LOCK = "lock and unlock"
    SEND = "queue send"
    PRODUCE = "stream produce"
    BLOB_COPIES = "blob put, copies"
    BLOB_CODED = "blob put, erasure coding"
    INSERT = "Postgres insert"
    GET_LINEARIZABLE = "get, linearizable"
    GET_LEASE = "get, lease"
    GET_STALE = "get, stale"

    @property
    def round_trips(self) -> int:
        """The round trips between nodes that the request needs. Acquiring and releasing a lock are two commits."""
        if self is Work.LOCK:
            return 2
        return 0 if self in (Work.GET_LEASE, Work.GET_STALE) else 1

    @property
    def fsyncs(self) -> int:
        """The fsyncs that the request needs one after the other.

        A Raft leader syncs while its followers do. A blob's data must be durable before its metadata is committed, and
        a Postgres primary sends only what it has synced.
        """
        if self in READS.values():
            return 0
        return 2 if self in (Work.LOCK, Work.BLOB_COPIES, Work.BLOB_CODED, Work.INSERT) else 1


WRITES_BY_SERVICE = {
    "keys": (Work.PUT,),
    "locks": (Work.LOCK,),
    "queues": (Work.SEND,),
    "streams": (Work.PRODUCE,),
    "blobs": (Work.BLOB_COPIES, Work.BLOB_CODED),
}
READS = {"linearizable": Work.GET_LINEARIZABLE, "lease": Work.GET_LEASE, "stale": Work.GET_STALE}


class Followers(StrEnum):
    """The condition of the leader's followers."""

    HEALTHY = "healthy"
    ONE_SLOW = "one slow"
    ONE_DEAD = "one dead"
    ALL_SLOW = "both slow"


@dataclass(frozen=True, slots=True)
class Setup:
    """A cluster with one node per replica, and the faults that are injected into it."""

    replicas: int = BASE_REPLICAS
    rtt_ms: float = 0.0
    """The round trip that is added between any two nodes."""
    far_rtt_ms: float = 0.0
    """If not 0, this replaces `rtt_ms` between one follower and the other nodes."""
    fsync_ms: float = 0.0
    """The time that is added to every fsync."""
    followers: Followers = Followers.HEALTHY

    @property
    def without_faults(self) -> Setup:
        return Setup(self.replicas)

    @property
    def cluster(self) -> Setup:
        """What stands for the cluster that this runs on. A killed follower stays dead, so that has its own."""
        return self if self.followers is Followers.ONE_DEAD else self.without_faults


@dataclass(frozen=True, slots=True)
class Case:
    """One load on one setup. Each of the `callers` waits for a reply before its next request."""

    work: Work
    setup: Setup = Setup()
    callers: int = 1
    batch: int = 1
    value_bytes: int = VALUE_BYTES

    @property
    def work_name(self) -> str:
        return f"batch of {self.batch}" if self.batch > 1 else self.work.value

    @property
    def is_possible(self) -> bool:
        """Whether the cluster can run this case. Erasure coding needs three nodes to tolerate a failure."""
        return self.work is not Work.BLOB_CODED or self.setup.replicas >= ERASURE_CODING_NODES_MIN

    @property
    def is_heavy(self) -> bool:
        """Whether the load is anything but the default: one caller, no batch, and the default value size.

        Such a load can leave background work, such as compactions, that would disturb the next case. The kind of
        request and the setup do not matter.
        """
        return self != Case(self.work, self.setup)

    @property
    def without_faults(self) -> Case:
        return replace(self, setup=self.setup.without_faults)

    def minimum_ms(self, disk_fsync_ms: float) -> float:
        """Return the theoretical minimum latency: the round trip to the nearest majority, plus the fsyncs.

        `disk_fsync_ms` is the time of a real fsync. The condition of the followers is not taken into account.
        """
        rtt_ms = self.setup.rtt_ms if self.setup.replicas > 1 else 0.0
        return self.work.round_trips * rtt_ms + self.work.fsyncs * (disk_fsync_ms + self.setup.fsync_ms)


def erasure_code(nodes: int) -> tuple[int, int]:
    """Return the numbers of data and parity fragments for one fragment per node, such as (3, 2) for five nodes.

    The code survives the loss of any minority of the nodes, as a Raft group of that size does.
    """
    parity = (nodes - 1) // 2
    return nodes - parity, parity
