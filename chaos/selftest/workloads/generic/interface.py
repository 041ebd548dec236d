"""The interface between a workload and what runs it. It is the same in the simulator and on real processes.

A workload is a set of clients that use the cluster while faults are injected. They record their operations in a
history, in which the workload's checker then looks for violations of the service's guarantees. Some workloads run their
clients in child processes, which are called workers.

Each `chaos/selftest/services/NAME/workload.py` defines a `WorkloadSpec` called `WORKLOAD`, which `registry` finds.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from types import MappingProxyType
from typing import NamedTuple

from tenfold.chaos.nemesis.entry import Entry
from tenfold.chaos.selftest.checkers.guarantees import Guarantee
from tenfold.chaos.selftest.checkers.result import CheckResult
from tenfold.chaos.selftest.history import History, Operation, Recorder
from tenfold.chaos.selftest.workloads.generic.canary_line import CanaryLine
from tenfold.chaos.selftest.workloads.generic.clients import BaseWorkload, TaskStarter
from tenfold.client.client import Client
from tenfold.cluster.handle import ClusterHandle
from tenfold.cluster.topology import DEFAULT_TOPOLOGY, Topology


class ClientSlot(NamedTuple):
    """A client, and the way to start tasks that use it. In the simulator, each has its own process and clock."""

    client: Client
    start: TaskStarter
    zone: str = ""


class ProcessContext(NamedTuple):
    """What a workload needs to use third-party clients or to start worker processes."""

    addresses: Mapping[str, str]
    """The address of each node, by name."""
    history_directory: Path
    """The directory in which each worker writes its history, as `NAME.jsonl`."""
    start_ns: int
    """The start of the run on the machine's monotonic clock."""
    faults: Sequence[str]
    """The kinds of faults that the run includes, such as "kill". A workload may inject them into its workers too."""
    fencing: bool = True
    """Whether writes under a lock carry its fencing token."""
    variables: Mapping[str, str] = MappingProxyType({})
    """The environment variables that `tenfold env` prints."""
    logs: Path | None = None
    """The directory for the workers' logs, which is kept after the run. It may not exist yet."""
    intensity: float = 1.0
    """A workload that has a rate of its own multiplies it by this. It is below 1 if many workloads share the host."""
    topology: Topology = DEFAULT_TOPOLOGY
    cluster: ClusterHandle | None = None
    """The cluster under test, for checks that look at its nodes."""
    small_limits: bool = False
    """Whether the nodes have the limits of `recovery/limits.py`."""
    lock_ttl_ms: int | None = None
    """The TTL of the leases of lock holders, if the user has chosen one."""
    timeline: Sequence[Entry] = ()
    zones: Sequence[str] = ()
    """The zones over which the clients are spread in turn."""

    @property
    def token(self) -> str:
        """The secret with which clients authenticate to the nodes. It is empty for a local cluster."""
        return self.variables.get("TENFOLD_TOKEN", "")

    @property
    def ca_file(self) -> str | None:
        """The file with the cluster's CA certificate, if its endpoints use TLS."""
        return self.variables.get("TENFOLD_CA_FILE")


class WorkloadContext(NamedTuple):
    """Everything that a workload is created from."""

    recorder: Recorder
    """Writes the history, and marks each event with the workload's name."""
    slots: Sequence[ClientSlot]
    shards: int
    """The number of data shards, which are numbered from 1."""
    seed: int
    rate_per_s: float
    """The requested number of operations per second, of all the workload's clients together."""
    processes: ProcessContext | None = None
    """None in the simulator."""
    is_compared: bool = False
    """Whether the run measures a variant, so that the load should be like an application's and not hunt for bugs."""


class FinalCheck(NamedTuple):
    """A step after the final reads on real processes. It runs once, even if several workloads list it."""

    subject: str
    """What the run is waiting for meanwhile, such as "the repair of blob files"."""
    run: Callable[[WorkloadContext], Awaitable[None]]
    """Records its findings in the history. Raises RecoveryError if the cluster fails it."""
    timeout_s: float | None = None
    """None if `run` has a deadline of its own."""
    runs_alone: bool = False
    """Whether the workloads are closed first, because it would disturb them. A quick run has no time for that."""
    runs_after_tour: bool = False
    """Whether it also runs before the faults in rounds, because their restarts would repair what it looks for."""


class WorkloadSpec(NamedTuple):
    """A workload and its checker."""

    create: Callable[[WorkloadContext], BaseWorkload]
    check: Callable[[History, Path], CheckResult]
    """Checks a history, given with the path of its file. Raises HistoryError for the history of another workload.

    It is also called during a run. A question that only a complete history can answer must therefore be reported as
    undecided, not as a violation."""
    ranges: Mapping[str, tuple[int, int]] = MappingProxyType({})
    """The ranges from which the simulator draws the cluster's limits, by the name of the field in `Limits`."""
    rate_per_s: int = 50
    """Operations per second in the simulator."""
    simulated: bool = True
    """Whether it runs in the simulator. Third-party clients cannot, because they use real time."""
    guarantees: Sequence[Guarantee] = ()
    """The guarantees that `check` assesses."""
    libraries: Sequence[str] = ()
    """The optional packages that it needs, by the names that pip knows."""
    find_programs: Callable[[Path], object] = lambda cluster_directory: None
    """Raises LookupError, which says what to install, if the nodes of a new cluster would lack a program."""
    is_heavy: bool = False
    """Whether it starts processes of its own or keeps a core busy. No two of those share a group of `chaos run all`."""
    default_faults: str = "kill"
    """The default of `chaos run --faults` if no other workload runs."""
    has_timing_checks: bool = False
    """Whether `--strict-timing` makes its checker stricter."""
    not_checked: Sequence[str] = ()
    """The service's other promises that a fault could break, one sentence each. The manual lists them."""
    missed_short_deadline: Callable[[Operation], bool] = lambda operation: False
    """Whether an operation failed only by a deadline of the workload's own, which only `--strict-timing` enforces."""
    is_direct: Callable[[Operation], bool] = lambda operation: False
    """Whether an operation needs only the leader of its `shard`, so that a fault elsewhere excuses no error of it."""
    canary: Callable[[WorkloadContext], CanaryLine] | None = None
    """Creates a client of its protocol for `cluster-available`."""
    final_checks: Sequence[FinalCheck] = ()
    observers: Sequence[Callable[[WorkloadContext], AbstractAsyncContextManager[None]]] = ()
    """They watch real processes from before the faults until after the final reads, once for all workloads."""
    oracle: str = ""
    """The simulator's `FailureKind` of all its violations. By default, the kind follows from the checker's result."""
