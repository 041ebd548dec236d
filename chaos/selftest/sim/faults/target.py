"""A simulated cluster as the target of the faults in `chaos/nemesis`. No action takes any time."""

import asyncio
from collections import Counter, defaultdict
from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, AsyncExitStack, contextmanager
from itertools import permutations
from math import prod
from random import Random

from tenfold.chaos.nemesis.catalog import has_effect
from tenfold.chaos.nemesis.effects import Effect
from tenfold.chaos.nemesis.entry import Entry
from tenfold.chaos.nemesis.file_damage import SUDDEN_DAMAGES
from tenfold.chaos.nemesis.target import KEYED_ROLES, failover_unit_s, leader_of_key
from tenfold.chaos.selftest.sim.cluster import SimCluster, Termination
from tenfold.chaos.selftest.sim.convergence import describe_unconverged
from tenfold.chaos.selftest.sim.faults.damage_budget import can_damage, damage_file, mark_damaged
from tenfold.chaos.selftest.sim.host import Host
from tenfold.client.node_roles import LEADER, is_role
from tenfold.cluster.errors import Code, TenfoldError, invalid
from tenfold.cluster.faults.client_cuts import find_cut_links
from tenfold.cluster.faults.handles import Handle
from tenfold.cluster.faults.kinds import Kind
from tenfold.cluster.faults.rule import Rule
from tenfold.cluster.ring.zones import expand_zones
from tenfold.node.storage.memory import CrashableDisk

POLL_S = 0.1
DAMAGE_LIMIT = "the simulator damages only a minority of a shard's replicas at a time"


def check_simulated(entry: Entry, replicas: int) -> None:
    """Raise InvalidArgument if the simulator cannot inject an entry into a cluster with this replication factor."""
    if has_effect(entry.kind, Effect.DAMAGES_FILES) and 2 * len(entry.targets) >= replicas:
        raise invalid("target", f"{DAMAGE_LIMIT}; use `tenfold chaos run` for this {entry.kind}")
    for target in entry.targets:
        if is_role(target) and target != LEADER and not target.startswith(KEYED_ROLES):
            advice = "use a node, leader, key:NAME or lock:NAME, or `tenfold chaos run`"
            raise invalid("target", f"the simulator cannot aim at {target}; {advice}")


class SimulatedTarget:
    """Implements `Target`."""

    def __init__(self, cluster: SimCluster) -> None:
        self._cluster = cluster
        self.failover_unit_s = failover_unit_s(cluster.limits.tick_ms * cluster.limits.election_ticks_min / 1000)
        self.controls_clients = True
        self._full_disks: Counter[CrashableDisk] = Counter()  # with the number of rules that fill each
        self._clock_rates: defaultdict[Host, list[float]] = defaultdict(list)  # those of the rules in force

    @property
    def nodes(self) -> list[str]:
        return list(self._cluster.hosts)

    @property
    def zones(self) -> dict[str, str]:
        return {node: self._cluster.zones[node] for node in self.nodes}

    @property
    def killed(self) -> list[str]:
        return [name for name, host in self._cluster.hosts.items() if host.process is None]

    @property
    def paused(self) -> list[str]:
        return [name for name, host in self._cluster.hosts.items() if host.process is not None and host.process.paused]

    def _hosts(self, nodes: Sequence[str]) -> list[Host]:
        """Return the machines of those nodes that have not left the cluster."""
        return [self._cluster.hosts[node] for node in nodes if node in self._cluster.hosts]

    def expand(self, names: Iterable[str]) -> list[str]:
        return expand_zones(names, self.zones)

    async def leaders(self) -> dict[int, str]:
        return {shard: leader for shard in range(self._cluster.shards + 1) if (leader := self._cluster.leader(shard))}

    async def find_node(self, role: str) -> str:
        return leader_of_key(role, await self.leaders(), self._cluster.shards)

    async def kill(self, nodes: Sequence[str]) -> None:
        for host in self._hosts(nodes):
            self._cluster.terminate(host.name, Termination.KILL)

    async def cut_power(self, nodes: Sequence[str]) -> None:
        for host in self._hosts(nodes):
            self._cluster.terminate(host.name, Termination.POWER)

    async def wipe(self, nodes: Sequence[str]) -> None:
        await self.kill(nodes)
        for host in self._hosts(nodes):
            mark_damaged(self._cluster, host)
            host.storage.wipe()

    async def corrupt(self, node: str, rng: Random) -> str:
        host = self._cluster.hosts[node]
        rng = Random(rng.random() + host.rng.random())  # Each seed tries another damage.
        return damage_file(self._cluster, host, rng.choice(SUDDEN_DAMAGES), {}, rng)

    def check_damage(self, nodes: Sequence[str]) -> None:
        """Refuse what exceeds the budget, because the invariants of Raft assume that a majority keeps its data."""
        if not can_damage(self._cluster, *nodes) or not all(host.has_served for host in self._hosts(nodes)):
            raise TenfoldError(Code.UNAVAILABLE, DAMAGE_LIMIT)

    async def start(self, nodes: Sequence[str]) -> None:
        for host in self._hosts(nodes):
            if host.process is None:
                self._cluster.boot(host.name)

    async def pause(self, nodes: Sequence[str]) -> None:
        for host in self._hosts(nodes):
            if host.process is not None:
                self._cluster.loop.pause(host.process)

    async def suspend(self, nodes: Sequence[str]) -> None:
        for host in self._hosts(nodes):
            if host.process is not None:
                self._cluster.loop.suspend(host.process)

    async def resume(self, nodes: Sequence[str]) -> None:
        for host in self._hosts(nodes):
            if host.process is not None:
                self._cluster.loop.resume(host.process)

    def pause_client(self, draw: float) -> Callable[[], None]:
        processes = self._cluster.client_processes
        process = processes[int(draw * len(processes))]
        self._cluster.loop.pause(process)
        return lambda: self._cluster.loop.resume(process)

    async def add_rule(self, rule: Rule) -> Handle:
        network = self._cluster.network
        links = [link for link in permutations(self.nodes, 2) if rule.affects_link(*link)]
        hosts = self._hosts(rule.nodes)
        match rule.kind:
            case Kind.PARTITION:
                changes = [network.partitioned(*link) for link in (*links, *self._links_of_clients(rule))]
            case Kind.LATENCY | Kind.BANDWIDTH | Kind.LOSS:
                changes = [network.slowed(rule, links)]
            case Kind.SLOW_DISK:
                changes = [_listed(rule, host.storage.delay_rules) for host in hosts]
                changes += [self._blocked_loop(host) for host in hosts if rule.blocking_s]
            case Kind.DISK_FULL:
                changes = [self._full_disk(host) for host in hosts]
            case Kind.CLOCK:
                changes = [self._wrong_clock(host, rule) for host in hosts]
            case _:
                raise invalid("fault", f"the simulator cannot inject {rule.kind}")
        return _apply_until_removed(changes)

    def _links_of_clients(self, rule: Rule) -> Iterator[tuple[str, str]]:
        """Yield the sources and destinations that a partition blocks between clients and nodes."""
        for client, zone in self._cluster.client_zones.items():
            cut = find_cut_links([rule], zone, self.zones)
            yield from ((client, node) for node in cut.to_nodes)
            yield from ((node, client) for node in cut.from_nodes)

    def cut_clients(self, nodes: Sequence[str]) -> Handle:
        clients = [process.host for process in (*self._cluster.client_processes, self._cluster.canary_process)]
        links = [link for client in clients for node in nodes for link in ((client, node), (node, client))]
        return _apply_until_removed(self._cluster.network.partitioned(*link) for link in links)

    @contextmanager
    def _blocked_loop(self, host: Host) -> Iterator[None]:
        """Hold back a node's callbacks. Its connections stay alive, as they do when a real event loop is blocked."""
        process = host.process
        if process is not None:
            self._cluster.loop.pause(process)
        yield
        if process is not None:
            self._cluster.loop.resume(process)

    def limit_disk(self, host: Host, free_bytes: int) -> Callable[[], None]:
        """Leave a disk this much space, and return what lifts the limit. Neither overrides a rule that fills it."""
        disk = host.storage.disk

        def set_capacity(capacity: int | None) -> None:
            if not self._full_disks[disk]:
                disk.capacity = capacity

        set_capacity(disk.used_bytes() + free_bytes)
        return lambda: set_capacity(None)

    @contextmanager
    def _full_disk(self, host: Host) -> Iterator[None]:
        lift_limit = self.limit_disk(host, free_bytes=0)
        disk = host.storage.disk  # A wipe may replace it meanwhile.
        self._full_disks[disk] += 1
        yield
        self._full_disks[disk] -= 1
        lift_limit()

    def set_clock_rate(self, host: Host, rate: float = 1.0) -> None:
        """Run a clock at `rate`, unless rules decide its rate. Theirs multiply, as on a real node."""
        host.clock.set_rate(prod(self._clock_rates[host] or [rate]))

    @contextmanager
    def _wrong_clock(self, host: Host, rule: Rule) -> Iterator[None]:
        skew_ms = round(rule.amount_s * 1000)
        host.clock.wall_offset_ms += skew_ms
        if rule.clock_rate != 1:
            self._clock_rates[host].append(rule.clock_rate)
            self.set_clock_rate(host)
        yield
        host.clock.wall_offset_ms -= skew_ms
        if rule.clock_rate != 1:
            self._clock_rates[host].remove(rule.clock_rate)
            self.set_clock_rate(host)

    async def wait_until_caught_up(self, node: str, faulty_nodes: Container[str]) -> None:
        """Wait without a limit. The run itself reports a node that exits or never converges."""
        while describe_unconverged(self._cluster, [node]):
            await asyncio.sleep(POLL_S)


def _apply_until_removed(changes: Iterable[AbstractContextManager[None]]) -> Handle:
    stack = AsyncExitStack()
    for change in changes:
        stack.enter_context(change)
    return Handle(stack.aclose)


@contextmanager
def _listed(rule: Rule, rules: list[Rule]) -> Iterator[None]:
    rules.append(rule)
    yield
    rules.remove(rule)
