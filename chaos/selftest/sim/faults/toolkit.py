"""The building blocks of faults: choosing a target, acting on it, and undoing the action later.

A handler is a function `(toolkit, fault)`, listed in `schedule.py`. A simple handler returns a description of what
it did, or "" if it did nothing. A handler with several steps is a generator (`FaultScript`): it yields the seconds
until its next step, calls `record` itself, and is abandoned when the cluster is healed.

A fault carries three random numbers in [0, 1), its `draws`, with which a handler makes its choices. `pick_node` uses
the first, and `pick_leader` the second and sometimes the first. A handler that needs more calls `rng_for`.

To heal the cluster is to end all faults, after which a run checks that the cluster recovers.

Each description is added to the transcript, which is the simulator's log of events, and to the history of client
operations. Both feed the trace hash that identifies a run, so rewording a description changes that hash.
"""

import random
from collections.abc import Callable, Coroutine, Generator, Iterable, Sequence
from contextlib import suppress
from itertools import count
from typing import Any, NamedTuple

from tenfold.chaos.designs.workload.aiming import Target
from tenfold.chaos.nemesis.effects import Effect
from tenfold.chaos.nemesis.fault import NodeFault
from tenfold.chaos.nemesis.faults.network import Partition
from tenfold.chaos.nemesis.faults.outages import PowerCut
from tenfold.chaos.nemesis.faults.process import Kill, Pause
from tenfold.chaos.nemesis.steps import FaultLog
from tenfold.chaos.selftest.history import Recorder
from tenfold.chaos.selftest.sim.cluster import SimCluster, Termination
from tenfold.chaos.selftest.sim.faults.target import SimulatedTarget
from tenfold.chaos.selftest.sim.host import Host
from tenfold.chaos.selftest.sim.runtime.clock import HostClock
from tenfold.chaos.selftest.sim.runtime.loop import Process

POLL_S = 0.002
CLOCK_DRIFT_MAX = 0.045
"""The most that one clock deviates from the true rate.

Two clocks then differ by less than the 10% that leases allow for (`Limits.lease_drift_percent`).
"""

Links = list[tuple[str, str]]
"""Network directions, as (source host, target host)."""
FaultScript = Generator[float]
Undo = Callable[[], None]


class Fault(NamedTuple):
    """One fault, due `at_s` virtual seconds after the start. `draws` are in [0, 1) and choose its target."""

    at_s: float
    kind: str
    for_s: float
    """How long the fault lasts, or how long a node stays down."""
    draws: tuple[float, float, float]
    target: Target | None = None
    """The line of a workload file for which a fault of a client waits."""


class NoTarget(Exception):
    """There is nothing that the fault could hit right now."""


class ChangeId(NamedTuple):
    """Identifies a shard's membership change, either by its joint configuration or by the learner that it adds."""

    shard: int
    configuration_index: int | None = None
    learner: int | None = None


def log_uniform(rng: random.Random, low: float, high: float) -> float:
    """Draw a number between `low` and `high` so that every order of magnitude is equally likely."""
    return float(low * (high / low) ** rng.random())


def rng_for(fault: Fault) -> random.Random:
    """Return the fault's own random stream, so that removing one fault from a schedule changes no other."""
    return random.Random(repr(fault.draws))


def pick[T](candidates: Sequence[T], draw: float) -> T:
    """Choose a candidate by a draw in [0, 1). Raises NoTarget if there is none."""
    if not candidates:
        raise NoTarget
    return candidates[int(draw * len(candidates))]


def _complete(action: Coroutine[Any, Any, None]) -> None:
    """Run an action that takes no simulated time, without a task. A task would let other callbacks come first."""
    with suppress(StopIteration):
        action.send(None)
        raise AssertionError("the action has to wait")


def both_ways(host: str, others: Iterable[str]) -> Links:
    """Return both directions between `host` and each of `others`."""
    links: Links = []
    for other in others:
        if other != host:
            links += [(host, other), (other, host)]
    return links


class FaultToolkit:
    """Acts on a simulated cluster. Each action is undone after `for_s` seconds, or when the cluster is healed.

    The exception is `crash`, because healing boots no node. An action that returns a string describes what it did, for
    `record`. A `name` is the name of a node.
    """

    def __init__(self, cluster: SimCluster, recorder: Recorder, log: FaultLog) -> None:
        """`log` also gets each kill, pause and partition as a step, from which checkers count their occasions."""
        self.target = SimulatedTarget(cluster)
        self._log = log
        self.cluster = cluster
        self.loop = cluster.loop
        self.injected = 0
        """The number of fault actions that had an effect."""
        self.injected_kinds: set[str] = set()
        self.healed = False
        """Whether the faults have ended for good. `Nemesis.heal` sets it."""
        self.attacked_changes: set[ChangeId] = set()
        """The configuration changes that `reconfiguration.py` has attacked, each of which it attacks only once."""
        self.membership_operations: dict[str, str] = {}
        """Maps each node that is joining or leaving to the kind of that operation; see `membership.py`."""
        self.waiting_replacements = 0
        """How many faults of `moves.py` wait for those to end. No other operation begins before them."""
        self.operator = Process("operator", HostClock(cluster.loop))
        """The process of the simulated administrator, who adds and removes nodes."""
        self._recorder = recorder
        self._pending_undos: dict[int, Undo] = {}  # they run at the latest when the cluster is healed
        self._undo_ids = count(1)

    def record(self, kind: str, description: str) -> None:
        """Count a fault and add it to the transcript and the history. An empty description means nothing happened."""
        if description:
            self.injected += 1
            self.injected_kinds.add(kind)
            self.cluster.transcript.note("nemesis", f"  {description}")
            self._recorder.record("nemesis", "info", kind, note=description)

    def undo_after(self, seconds: float, undo: Undo) -> Undo:
        """Schedule `undo` to run once, and return a function that runs it early."""
        undo_id = next(self._undo_ids)
        self._pending_undos[undo_id] = undo
        self.loop.schedule_at(self.loop.now + seconds, self._run_undo, undo_id)
        return lambda: self._run_undo(undo_id)

    def _run_undo(self, undo_id: int) -> None:
        undo = self._pending_undos.pop(undo_id, None)
        if undo is not None:
            undo()

    def wait_for[T](
        self, probe: Callable[[], T], deadline: float, every_s: float = POLL_S
    ) -> Generator[float, None, T | None]:
        """Poll `probe` until it returns a truthy result, and return that result. A fault script uses `yield from`.

        Return None once the simulator's own clock, `loop.now`, reaches `deadline`.
        """
        while self.loop.now < deadline:
            if result := probe():
                return result
            yield every_s
        return None

    # -- targets -------------------------------------------------------------------------------------------------------

    def pick_node(self, fault: Fault) -> str:
        """Choose a running node. Raises NoTarget if there is none."""
        return pick(self.cluster.running_nodes(), fault.draws[0])

    def pick_leader(self, fault: Fault) -> str:
        """Choose the leader of a random shard, or any running node if it has none. Raises NoTarget if none runs."""
        shard = pick(range(self.cluster.shards + 1), fault.draws[1])  # includes the metadata shard
        return self.cluster.leader(shard) or self.pick_node(fault)

    def leader_and_followers(self, shard: int) -> tuple[str, list[str]]:
        """Return the nodes that lead and follow the shard. Raises NoTarget if it has no leader."""
        leader = self.cluster.leader(shard)
        if leader is None:
            raise NoTarget
        return leader, [name for name in self.cluster.replicas(shard) if name != leader]

    def host(self, name: str) -> Host:
        return self.cluster.hosts[name]

    def other_nodes(self, name: str) -> list[str]:
        return [other for other in self.cluster.hosts if other != name]

    def all_hosts(self) -> list[str]:
        """Return the host names of all nodes and all clients."""
        return [*self.cluster.hosts, *(process.host for process in self.cluster.client_processes)]

    # -- actions -------------------------------------------------------------------------------------------------------

    def crash(self, name: str, how: Termination, for_s: float) -> str:
        """Kill a node or cut its power, and boot it again after `for_s`."""
        self._stop(PowerCut if how is Termination.POWER else Kill, name, for_s)
        return f"{how} {name} for {for_s} s"

    def pause(self, name: str, for_s: float) -> str:
        """Pause a node's process. Return "" if it is down or already paused."""
        if name not in self.cluster.running_nodes() or name in self.target.paused:
            return ""
        self._stop(Pause, name, for_s)
        return f"pause {name} for {for_s} s"

    def _stop(self, kind: type[NodeFault], name: str, for_s: float) -> None:
        """Inject a fault that stops a node. It is not undone if the node has a new process by then."""
        fault = kind(self.target, [name])
        host = self.host(name)
        incarnation = host.incarnation
        _complete(fault.inject())
        self._log.record_fault("ok", kind.name, node=name)

        def undo() -> None:
            stays_down = self.healed and Effect.KILLS in kind.effects
            if host.incarnation == incarnation and not stays_down:
                _complete(fault.undo())

        self.undo_after(for_s, undo)

    def stall_state(self, name: str, for_s: float) -> str:
        """Stall a node's state engine, the store that holds its applied state, so that it cannot apply entries."""
        state = self.host(name).storage.state
        state.stalled = True
        self.undo_after(for_s, lambda: setattr(state, "stalled", False))
        return f"state of {name} stalls for {for_s} s"

    def skew_clock(self, name: str, rate: float, for_s: float) -> None:
        """Run a node's clock at `rate` times true time."""
        host = self.host(name)
        self.target.set_clock_rate(host, rate)
        self.undo_after(for_s, lambda: self.target.set_clock_rate(host))

    def block(self, links: Links, for_s: float) -> Undo:
        """Block the links that are not blocked yet, and return a function that unblocks them early."""
        network = self.cluster.network
        newly_blocked = [link for link in links if not network.link(*link).blocked]
        for link in newly_blocked:
            network.block(*link)
        if between_nodes := [link for link in newly_blocked if self.cluster.hosts.keys() >= set(link)]:
            self._log.record_fault("ok", Partition.name, links=between_nodes)

        def unblock() -> None:
            for link in newly_blocked:
                network.unblock(*link)

        return self.undo_after(for_s, unblock)

    def partition(self, name: str, others: Sequence[str], for_s: float) -> str:
        """Block both directions between a node and `others`."""
        self.block(both_ways(name, others), for_s)
        return f"{name} is cut off from {others} for {for_s} s"
