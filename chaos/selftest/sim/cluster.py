"""A cluster of production nodes and clients in virtual time.

`Node` and `Client` are built as their real entry points build them, except that their `Ports`, the interfaces to the
disk, network and clock, are simulated. A node that fails by itself, because of a failed sync or a bug, ends like a
process that exits. That is a violation unless an injected fault explains it.

A host is a simulated machine, and its incarnation counts the node processes started on it. Founders are the nodes that
the cluster starts with. Oracles check invariants during the run and collect the violations. The transcript is the log
of the run, and its hash (the trace hash) identifies the run. A sidecar is an extra service in a node's process. The
shard map has a row for each shard, which lists its replicas.
"""

import asyncio
import random
import ssl
import traceback
from collections.abc import Callable, Coroutine, Sequence
from enum import StrEnum
from functools import partial
from itertools import cycle
from typing import Any, NamedTuple, Protocol

from tenfold.chaos.selftest.sim.host import Host
from tenfold.chaos.selftest.sim.knobs import draw_limits
from tenfold.chaos.selftest.sim.oracles.failures import FailureKind
from tenfold.chaos.selftest.sim.oracles.monitor import Oracles
from tenfold.chaos.selftest.sim.oracles.quorums import voter_sets
from tenfold.chaos.selftest.sim.runtime.channel import SimChannel
from tenfold.chaos.selftest.sim.runtime.clock import BusyClock, HostClock
from tenfold.chaos.selftest.sim.runtime.loop import Process, SimLoop
from tenfold.chaos.selftest.sim.runtime.network import Network
from tenfold.chaos.selftest.sim.runtime.server import SimServer
from tenfold.chaos.selftest.sim.runtime.sockets import connect_socket
from tenfold.chaos.selftest.sim.runtime.transcript import Transcript
from tenfold.chaos.selftest.workloads.generic.clients import CLIENT_ZONE
from tenfold.client.client import Client
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.limits import DEFAULT, Limits
from tenfold.cluster.local.cluster_file import zone_for
from tenfold.cluster.ports import Clock, DiskFull, Handlers, PreciseClock, Spawn, StorageFailed
from tenfold.cluster.topology import DEFAULT_TOPOLOGY, Topology
from tenfold.cluster.types import Role
from tenfold.node.app import Node
from tenfold.node.config import MemberConfig, NodeConfig
from tenfold.node.placement.cluster_map import PATH as MAP_PATH
from tenfold.node.ports import Ports
from tenfold.node.replication.replica import Replica
from tenfold.node.storage.identity import Identity, MirroredFile
from tenfold.proto.gen import meta_pb2
from tenfold.proto.gen.meta_pb2 import Replica as ReplicaRow

CLUSTER_ID = bytes(range(16))
FIRST_PORT = 7400
REDIS_PORT = 6379
SHARED_HOST = "cluster"
"""Stands for the ports that all nodes of a real local cluster share."""
RESTART_DELAY_S = 0.3
"""How long a supervisor waits before it restarts a node that has exited."""
DISK_REPLACEMENT_S = 2.0
"""How long an operator takes to give an empty disk to a node that refuses to start on a damaged one."""
SIDECAR_POLL_S = 0.1
LOOPBACK_LATENCY_S = 0.0002
"""The latency and the mean jitter that are added to declared round trips, in place of those that the seed draws."""


class Termination(StrEnum):
    """How a node's process ends. The values appear in the transcript, and so in the trace hash."""

    EXIT = "exit"
    """The process exits by itself."""
    KILL = "kill"
    """The process is killed. Its machine stays up, so the page cache survives and peers see a reset."""
    POWER = "power"
    """The machine loses power. Unsynced writes may be lost, and peers are not told."""


class NodeSidecar(Protocol):
    """A service that runs in a node's process; see `workloads/sidecar.py`."""

    @property
    def handlers(self) -> Handlers: ...

    def open(self, node: Node, spawn: Spawn) -> None: ...


class VoterGroup(NamedTuple):
    """A Raft voter set: its size, and the nodes that still hold one of its replicas.

    A node that has since been given a replica with another id does not count for a set that names the old id.
    """

    size: int
    nodes: frozenset[str]

    def has_majority_in(self, healthy_nodes: set[str]) -> bool:
        return 2 * len(self.nodes & healthy_nodes) > self.size


def _create_host(loop: SimLoop, seed: int, number: int) -> Host:
    return Host(loop, seed, f"n{number}", f"10.0.0.{number}:{FIRST_PORT}")


class SimCluster:
    """The hosts, network, clients and oracles of one run."""

    def __init__(
        self,
        loop: SimLoop,
        transcript: Transcript,
        seed: int,
        limits: Limits,
        *,
        nodes: int,
        shards: int,
        replicas: int,
        zones: Sequence[str] = (),
        topology: Topology = DEFAULT_TOPOLOGY,
    ) -> None:
        self.loop = loop
        self.transcript = transcript
        self.limits = topology.limits(limits)
        self.topology = topology
        self._zone_cycle = zones
        self.has_drawn_limits = limits is not DEFAULT
        self.cpu_speed = 1
        """Divides the time that the nodes' work takes; see `Host.clock_read_cost_s`."""
        self.shards = shards
        """The number of data shards. Their ids start at 1, after the metadata shard."""
        self.founding_replicas = replicas
        self.replication_factor = replicas
        """While a change is being requested, the higher of the old and the new factor."""
        self.network = Network(loop, transcript, seed, self.limits)
        if topology.round_trips:
            self.network.set_latency(LOOPBACK_LATENCY_S, LOOPBACK_LATENCY_S)
            self.network.round_trip_s = self._round_trip_s
        self.oracles = Oracles()
        self.network.on_stream_message = self.oracles.on_stream_message
        founders = [_create_host(loop, seed, number) for number in range(1, nodes + 1)]
        self.hosts = {host.name: host for host in founders}
        self.zones = {name: zone_for(position, zones) for position, name in enumerate(self.hosts)}
        """The zone of each node, or "". Later nodes continue the founders' turn."""
        self.members = [MemberConfig(name, host.address, self.zones[name]) for name, host in self.hosts.items()]
        self.network.names = {f"{name}:{FIRST_PORT}": host.address for name, host in self.hosts.items()}
        self.configured_addresses = {name: host.address for name, host in self.hosts.items()}
        """Each node's address in the configuration files. A node that moves alone does not update these."""
        self.clients: list[Client] = []
        self.client_processes: list[Process] = []
        self.client_zones: dict[str, str] = {}
        """The zone of each machine of clients that has one."""
        self.canary_process = Process("canary", HostClock(loop))
        """The process from which `service_oracle.py` asks a shard."""
        self.sidecar_factories: list[Callable[[SimCluster, Host], NodeSidecar]] = []
        """Create the sidecars of each new node process. Workloads add the ones that they need."""
        self.background_writers: list[asyncio.Task[Any] | None] = []
        """Sidecar tasks that never stop writing. They are cancelled before the final states are compared."""
        self.defaults = 0
        """The version of the defaults with which the cluster is created. Only the cache depends on it."""
        self._seed = seed
        self.collected_bodies: set[str] = set()
        """The data of blobs of which some node has removed a file as garbage. Damage need not spare the others."""
        self.lost_nodes: set[str] = set()
        """Members whose machines were taken away without being drained, so that their replicas are lost."""
        self._hosts_created = nodes
        self._retired_addresses: dict[str, str] = {}
        self._newest_map: meta_pb2.ShardMap | None = None

    # -- nodes ---------------------------------------------------------------------------------------------------------

    def _round_trip_s(self, source: str, target: str) -> float:
        """Return the declared round trip between two nodes. A client is in no zone here, because it delays itself."""
        return self.topology.round_trip_s(self.zones.get(source, ""), self.zones.get(target, ""))

    def add_host(self) -> str:
        """Add a machine and return its name. Its node will join through the addresses of the other hosts."""
        self._hosts_created += 1
        host = _create_host(self.loop, self._seed, self._hosts_created)
        self.hosts[host.name] = host
        self.zones[host.name] = zone_for(self._hosts_created - 1, self._zone_cycle)
        self.configured_addresses[host.name] = host.address
        return host.name

    def retire(self, name: str) -> None:
        """Cut a machine's power and remove it from `hosts` for good. `address_of` still knows its address."""
        self.terminate(name, Termination.POWER)
        self.oracles.damaged_hosts.discard(name)
        self._retired_addresses[name] = self.hosts.pop(name).address
        del self.configured_addresses[name]

    def retire_as_lost(self, name: str) -> None:
        """Take away a machine that still holds replicas. It counts as lost until its member has been removed."""
        self.retire(name)
        self.lost_nodes.add(name)

    def address_of(self, name: str) -> str:
        """Return the node's address, or its last address if it was retired."""
        return self.hosts[name].address if name in self.hosts else self._retired_addresses[name]

    def boot(self, name: str) -> None:
        """Start a node's process. Some time later it either serves or exits."""
        host = self.hosts[name]
        assert host.process is None, f"{name} runs"
        process = Process(name, host.clock)
        host.process = process
        host.incarnation += 1
        self.network.reset_stale_connections(name)
        self.transcript.note(name, f"boot {host.incarnation} at {host.address}")
        self.loop.start(process, self._run_node(host, process), f"life of {name}")

    async def _run_node(self, host: Host, process: Process) -> None:
        """Run a node and its sidecars: the main function of a node's process."""
        node: Node | None = None
        failure: BaseException | None = None
        try:
            sidecars = [create(self, host) for create in self.sidecar_factories]
            handlers = [handler for sidecar in sidecars for handler in sidecar.handlers]
            node = Node(self._node_config(host), self._node_ports(host, handlers), self.limits)
            await node.start()
            host.node = node
            host.has_served = True
            self.oracles.on_node_started(node)
            self.transcript.note(host.name, "serves")
            for sidecar in sidecars:
                sidecar.open(node, self.spawn)
            failure = await node.stopped
        except Exception as error:
            failure = error
        if not process.dead:  # otherwise `terminate` has already ended it
            self._on_node_exit(host, failure)

    def _on_node_exit(self, host: Host, failure: BaseException | None) -> None:
        """Handle a process that exits by itself: report an unexplained failure, and schedule a restart.

        The restart comes with an empty disk if the node could not start because its disk is permanently damaged.
        """
        stack_trace = "".join(traceback.format_exception(failure)) if failure is not None else ""
        self.transcript.note(host.name, f"ends: {type(failure).__name__}", stack_trace)
        if failure is not None and not self._is_failure_explained(host, failure):
            self.oracles.report_violation(
                FailureKind.NODE_EXITED, f"{host.name} exited unexpectedly: {failure!r}\n{stack_trace}"
            )
        replace_disk = False
        if isinstance(failure, StorageFailed):
            is_transient = host.failure_expected or host.storage.read_failed
            replace_disk = host.node is None and not is_transient and host.damaged_incarnation is not None
            host.storage.read_failed = False  # a failed read explains only one exit
            host.failure_expected = host.storage.disk.fail_sync_in is not None  # another failure may be pending
        self.terminate(host.name, Termination.EXIT)
        delay_s = DISK_REPLACEMENT_S if replace_disk else RESTART_DELAY_S
        self.loop.schedule_at(self.loop.now + delay_s, self._restart, host.name, host.incarnation, replace_disk)

    def _is_failure_explained(self, host: Host, failure: BaseException) -> bool:
        """Return whether an injected fault entitles the node to exit with this failure."""
        is_starting = host.node is None
        if isinstance(failure, DiskFull):
            return is_starting  # a node that serves has to survive a full disk
        if isinstance(failure, StorageFailed):
            found_damage = is_starting and host.damaged_incarnation is not None
            if host.failure_expected or host.storage.read_failed or found_damage:
                return True
        # A node that lost its disk and was removed before it could rejoin is not admitted again.
        is_rejected = isinstance(failure, TenfoldError) and failure.code is Code.INVALID_ARGUMENT
        return is_rejected and host.name in self.shard_map().removed

    def _restart(self, name: str, incarnation: int, replace_disk: bool) -> None:
        """Boot a node whose `incarnation` exited, unless it has been booted or retired since.

        With `replace_disk`, it gets an empty disk first.
        """
        host = self.hosts.get(name)
        if host is None or host.process is not None or host.incarnation != incarnation:
            return
        if replace_disk:
            host.storage.wipe()
            self.transcript.note(name, "is given an empty disk")
        self.boot(name)

    def _node_config(self, host: Host) -> NodeConfig:
        """Return the node's configuration. Founding members list each other, and later nodes join."""
        if any(member.node == host.name for member in self.members):
            membership: dict[str, Any] = {
                "shards": self.shards,
                "replication_factor": self.founding_replicas,
                "members": self.members,
                "defaults": self.defaults,
            }
        else:
            membership = {"join": [other.address for other in self.hosts.values() if other is not host]}
        return NodeConfig(
            format=1,
            cluster_id=CLUSTER_ID.hex(),
            node=host.name,
            address=host.address,
            peers=[MemberConfig(name, address) for name, address in self.configured_addresses.items()],
            born=host.has_served,  # whether the node has served before, and so should have data
            zone=self.zones[host.name],
            stored_topology=self.topology.or_unset(),
            **membership,
        )

    def _node_ports(self, host: Host, sidecar_handlers: Handlers) -> Ports:
        """Return the simulated ports for a new process on the host."""

        def now() -> float:
            return self.loop.now

        clock: PreciseClock = host.clock
        if host.clock_read_cost_s:
            clock = BusyClock(host.clock, self.loop.spend, host.clock_read_cost_s / self.cpu_speed)
        return Ports(
            disk=host.storage.attach_disk(now),
            open_state=lambda: host.storage.attach_state(now),
            dial=lambda address: SimChannel(self.network, address),
            serve=lambda handlers, address: self._serve([*handlers, *sidecar_handlers], address),
            connect=partial(connect_socket, self.network),
            clock=clock,
            random=random.Random(host.rng.random()),
            spawn=self.spawn,
            busy_s=host.busy_s,
            boot_id=f"boot-{host.storage.boots}",
        )

    def _serve(self, handlers: Handlers, address: str) -> SimServer:
        return SimServer(self.network, handlers, address, self.limits, self._report_exception)

    def spawn(self, work: Coroutine[Any, Any, None], name: str) -> asyncio.Task[None]:
        """Start a background task. It is a violation if the task ends with an exception."""
        task = asyncio.get_running_loop().create_task(work, name=name)
        task.add_done_callback(self._on_task_done)
        return task

    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        if not task.cancelled() and (error := task.exception()) is not None:
            self._report_exception(task.get_name(), error)

    def _report_exception(self, where: str, error: BaseException) -> None:
        self.oracles.report_violation(
            FailureKind.INVARIANT, f"{where}: {error!r}\n{''.join(traceback.format_exception(error))}"
        )

    def terminate(self, name: str, how: Termination) -> None:
        """End a node's process now, if it has one.

        The ports are disabled before the tasks are cancelled, so the tasks' cleanup has no effect, as in a real crash.
        """
        host = self.hosts[name]
        process = host.process
        if process is None:
            return
        self.transcript.note(name, how)
        if host.node is not None:
            self.shard_map()  # remember its map, in case all nodes end at once
            host.last_replica_ids = {
                shard: replica.core.replica for shard, replica in host.node.shards.replicas.items()
            }
        if host.storage.disk.fail_sync_in is None:
            host.failure_expected = False  # the injected failure has already happened
        host.process = None
        host.node = None
        self.oracles.on_node_stopped(name)
        is_power_cut = how == Termination.POWER
        if is_power_cut:
            host.storage.cut_power()
        else:
            host.storage.kill()
        self.network.process_ended(process, silent=is_power_cut)
        self.loop.kill(process)
        if is_power_cut:
            host.clock.reboot()

    def knows_all_addresses(self, name: str) -> bool:
        """Return whether the node could find every node at its current address after a restart.

        It looks in the shard map on its disk (or, without one, in the list of founders) and in its configuration.
        """
        stored_map = MirroredFile(self.hosts[name].storage.disk.attach(), MAP_PATH).peek(Identity(CLUSTER_ID, name))
        addresses: dict[str, str] = {}
        if stored_map is not None:
            addresses = {member.node: member.address for member in meta_pb2.ShardMap.FromString(stored_map).members}
        if not addresses:
            addresses = {member.node: member.address for member in self.members}
        return all(
            host.address in (addresses.get(other), self.configured_addresses[other])
            for other, host in self.hosts.items()
        )

    def change_address(self, name: str) -> None:
        """Make the node's next process listen on another port."""
        host = self.hosts[name]
        host.address_changes += 1
        host.address = f"{host.ip}:{FIRST_PORT + host.address_changes}"

    def publish_addresses(self) -> None:
        """Write the current addresses into every configuration file and into the simulated DNS.

        A client that outlives the move can find the cluster only through its host names. The name of a node that has
        left resolves to another node.
        """
        fallbacks = cycle(host.address for host in self.hosts.values())
        for name_and_port in self.network.names:
            node_name, _, _ = name_and_port.partition(":")
            has_left = node_name not in self.hosts
            self.network.names[name_and_port] = next(fallbacks) if has_left else self.hosts[node_name].address
        self.configured_addresses = {name: host.address for name, host in self.hosts.items()}
        self.members = [
            MemberConfig(member.node, self.configured_addresses.get(member.node, member.address), member.zone)
            for member in self.members
        ]

    # -- the current state ---------------------------------------------------------------------------------------------

    def running_nodes(self) -> list[str]:
        """Return the nodes that have a process, including those that are paused or still starting."""
        return [name for name, host in self.hosts.items() if host.process is not None]

    def replicas(self, shard: int) -> dict[str, Replica]:
        """Return the shard's replicas by node name, from the nodes that are serving."""
        replicas: dict[str, Replica] = {}
        for name, host in self.hosts.items():
            if host.node is not None and shard in host.node.shards.replicas:
                replicas[name] = host.node.shards.replicas[shard]
        return replicas

    def shard_map(self) -> meta_pb2.ShardMap:
        """Return the newest shard map that any serving node knows, and remember it for when those nodes are down."""
        maps = [host.node.map.current for host in self.hosts.values() if host.node is not None]
        if self._newest_map is not None:
            maps.append(self._newest_map)
        self._newest_map = max(maps, key=lambda candidate: candidate.epoch)
        return self._newest_map

    def shard_placement(self, shard: int) -> meta_pb2.Shard:
        """Return the shard's row in the newest map."""
        return self.shard_map().shards[shard]

    def replica_nodes(self, shard: int) -> list[str]:
        """Return the nodes to which the map assigns a replica of the shard."""
        return [replica.node for replica in self.shard_placement(shard).replicas]

    def replica_id_on(self, name: str, shard: int) -> int:
        """Return the id of the replica that the node holds, or held when it went down; 0 if there is none."""
        host = self.hosts.get(name)
        if host is None:
            return 0
        if host.node is None:
            return host.last_replica_ids.get(shard, 0)
        replica = host.node.shards.replicas.get(shard)
        return replica.core.replica if replica is not None else 0

    def voters_in_force(self, shard: int) -> list[dict[int, str]]:
        """Return the voter sets used by the running replicas that are on the map.

        Each set maps a replica id to its node, or to "" if the node is unknown.
        """
        mapped_ids = {row.id for row in self.shard_placement(shard).replicas}
        in_force: list[dict[int, str]] = []
        for replica in self.replicas(shard).values():
            if replica.core.replica in mapped_ids:
                for voters in voter_sets(replica.core.configuration):
                    in_force.append({voter: replica.node_of.get(voter, "") for voter in voters})
        return in_force

    def voter_groups(self, shard: int) -> list[VoterGroup]:
        """Return every voter set that may need a majority now.

        These are the map's sets before and after a replica move in progress, and the sets that running replicas use. A
        learner's node counts even if it has not created the replica yet, because no data depends on that replica.
        """
        groups: list[VoterGroup] = []
        # The set before the move has no learners, and the set after it has no leaving replicas.
        for excluded_stage in (ReplicaRow.LEARNER, ReplicaRow.LEAVING):
            rows = [row for row in self.shard_placement(shard).replicas if row.stage != excluded_stage]
            nodes = frozenset(
                row.node
                for row in rows
                if row.stage == ReplicaRow.LEARNER or self.replica_id_on(row.node, shard) == row.id
            )
            groups.append(VoterGroup(len(rows), nodes))
        for voters in self.voters_in_force(shard):
            nodes = frozenset(
                node for voter, node in voters.items() if node and self.replica_id_on(node, shard) == voter
            )
            groups.append(VoterGroup(len(voters), nodes))
        return [group for group in groups if group.size]

    def voter_nodes(self, shard: int) -> list[list[str]]:
        """Return the nodes of each of the `voter_groups`. A made-up name stands for each replica that no node holds."""
        groups = dict.fromkeys(self.voter_groups(shard))
        return [[*sorted(nodes), *(f"lost {number}" for number in range(size - len(nodes)))] for size, nodes in groups]

    def leader(self, shard: int) -> str | None:
        """Return the node that leads the shard in the highest term, or None."""
        terms = {
            name: replica.core.term
            for name, replica in self.replicas(shard).items()
            if replica.core.role is Role.LEADER
        }
        return max(terms, key=lambda name: terms[name], default=None)

    async def wait_for_sidecars(self) -> None:
        """Wait until the sidecars of all members have caught up."""
        while any(host.is_catching_up() for name, host in self.hosts.items() if name not in self.shard_map().removed):
            await asyncio.sleep(SIDECAR_POLL_S)

    # -- clients -------------------------------------------------------------------------------------------------------

    def add_client_processes(self, count: int) -> None:
        """Add processes for clients. Their clocks are far apart, so that nothing can rely on comparing them."""
        for index in range(count):
            name = f"c{index + 1}"
            clock = HostClock(self.loop, offset_s=1000.0 * (index + 1))
            self.client_processes.append(Process(name, clock))

    def add_raw_processes(self, count: int) -> list[Process]:
        """Add and return raw processes, which send RPCs without a `Client`. Network faults hit them too."""
        processes = [Process(f"x{index + 1}", HostClock(self.loop)) for index in range(count)]
        self.client_processes += processes
        return processes

    async def start_clients(self, deadline_s: float) -> None:
        """Start a client in each client process, and wait until it has a shard map. Raises TenfoldError.

        `deadline_s` is the clients' default time limit for a request. The clients are placed in the zones in turn.
        """
        for position, process in enumerate(self.client_processes):
            zone = self.place_client(process.host, position)
            client = self.client(
                process.host, list(self.network.names), process.clock, deadline_s=deadline_s, zone=zone
            )
            await self.loop.start(process, client.start(), "client")
            self.clients.append(client)

    def place_client(self, host: str, position: int) -> str:
        """Put the machine of a client into the zone whose turn it is, and return that, or "" if there are no zones."""
        if zone := self.topology.client_zone(position, self.zones.values()):
            self.client_zones[host] = zone
        return zone

    def add_client(self, name: str, zone: str) -> tuple[Process, Client]:
        """Return a process on a new machine in `zone`, which may be "", and a client that it has yet to start."""
        process = Process(name, HostClock(self.loop))
        if zone:
            self.client_zones[name] = zone
            process.context.run(CLIENT_ZONE.set, zone)
        return process, self.client(name, list(self.network.names), process.clock, zone=zone)

    def client(self, name: str, addresses: list[str], clock: Clock, **options: Any) -> Client:
        """Create a client, which the caller starts in the process that will use it. `options` go to `Client`.

        `name` seeds its random stream. Unless it is given limits, it draws its own if the cluster does.
        """
        rng = random.Random(f"{self._seed}/client/{name}")
        if "limits" not in options:
            options["limits"] = (
                draw_limits(rng, prefix="client_", limits=self.limits) if self.has_drawn_limits else DEFAULT
            )
        client = Client(
            addresses, dial=lambda address: SimChannel(self.network, address), clock=clock, random=rng, **options
        )
        client._context.remote_variables = lambda: {"REDIS_URL": f"redis://{SHARED_HOST}:{REDIS_PORT}"}
        client._context.connect = partial(self.connect_client, rng)
        return client

    async def connect_client(
        self, rng: random.Random, protocol: asyncio.Protocol, host: str, port: int, tls: ssl.SSLContext | None = None
    ) -> asyncio.Transport:
        """Open a client's TCP connection. On a shared port, any node accepts it that listens and is not paused."""
        if host == SHARED_HOST:
            listeners = {machine.ip: self.network.server_at(f"{machine.ip}:{port}") for machine in self.hosts.values()}
            accepting = [ip for ip, listener in listeners.items() if listener and not listener.process.paused]
            host = rng.choice(accepting or [*listeners])
        return await connect_socket(self.network, protocol, host, port, tls)

    async def close(self) -> None:
        """Close the clients, kill the nodes, and wait for their tasks to end. Raw processes have no client to close."""
        for process, client in zip(self.client_processes, self.clients, strict=False):
            await self.loop.start(process, client.close(), "close")
        node_tasks = [task for host in self.hosts.values() if host.process is not None for task in host.process.tasks]
        for name in self.hosts:
            self.terminate(name, Termination.KILL)
        await asyncio.gather(*node_tasks, return_exceptions=True)
