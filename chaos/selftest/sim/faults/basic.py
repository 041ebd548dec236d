"""Faults that can hit anywhere at any time: crashes, pauses, network partitions, and disk and clock failures.

Each public function is the handler of one kind of fault in the simulator. It returns a description of what it did, or
"" if it did nothing. A handler with several steps is a generator (`FaultScript`) instead, which yields the seconds
until its next step and records its own description; see `toolkit.py`.

A handler makes its random choices with `fault.draws`, three numbers in [0, 1). `fault.for_s` is how long the fault
lasts, or how long a crashed node stays down.

"A leader" is the node that leads a randomly chosen shard, or any running node if that shard has no leader. A link is
one direction of the network between two hosts. A host is the machine of a node or of a client.
"""

from tenfold.chaos.selftest.sim.cluster import RESTART_DELAY_S, Termination
from tenfold.chaos.selftest.sim.convergence import choose_minimal_quorum
from tenfold.chaos.selftest.sim.faults.toolkit import (
    CLOCK_DRIFT_MAX,
    Fault,
    FaultScript,
    FaultToolkit,
    Links,
    both_ways,
    pick,
    rng_for,
)

ONE_WAY_PARTITION_SHARE = 0.6
ONE_WAY_CLIENT_PARTITION_SHARE = 0.5
CLIENTS_STAY_CONNECTED_SHARE = 0.5
FIREWALL_SHARE = 0.6
PAUSED_BEHIND_FIREWALL_SHARE = 0.25
INBOUND_BLOCK_SHARE = 0.5
RESTART_WHEN_UNREADABLE_SHARE = 0.8
FULL_DISK_FREE_BYTES_MAX = 2000
SYNCS_UNTIL_FAILURE_MAX = 20
SLOWDOWN_MAX = 100.0
"""A slow link or disk takes between 1 and this many times as long as usual. The factor is log-uniform."""
CLOG_S_MIN = 0.01
"""The duration of the shortest clog. To clog a link is to block it briefly, so that its messages queue up."""
CLOG_RANGE_FACTOR = 30.0
"""The longest clog lasts this many times as long as the shortest."""
CLOG_PAUSE_MEAN_S = 0.2
SYNC_FAILURE_POLL_S = 0.02
WALL_CLOCK_RANGE_MS = 10 * 365 * 86_400_000
"""A wall clock jumps to anywhere within five years of the true time."""

# -- processes and machines --------------------------------------------------------------------------------------------


def kill_node(toolkit: FaultToolkit, fault: Fault) -> str:
    """Kill the process of a random node. What it has written but not synced survives."""
    return toolkit.crash(toolkit.pick_node(fault), Termination.KILL, fault.for_s)


def kill_leader(toolkit: FaultToolkit, fault: Fault) -> str:
    """Kill the process of a leader."""
    return toolkit.crash(toolkit.pick_leader(fault), Termination.KILL, fault.for_s)


def cut_power(toolkit: FaultToolkit, fault: Fault) -> str:
    """Cut the power of a random node, which may lose what it has not synced."""
    return toolkit.crash(toolkit.pick_node(fault), Termination.POWER, fault.for_s)


def cut_all_power(toolkit: FaultToolkit, fault: Fault) -> str:
    """Cut the power of all running nodes at the same moment."""
    return _crash_all(toolkit, Termination.POWER, fault)


def restart_majority(toolkit: FaultToolkit, fault: Fault) -> str:
    """Kill all nodes, and start a minimal quorum long before the others. The recovery from all faults begins so too."""
    quorum = choose_minimal_quorum(toolkit.cluster, rng_for(fault))
    return ", ".join(
        toolkit.crash(name, Termination.KILL, RESTART_DELAY_S + (0.0 if name in quorum else fault.for_s))
        for name in toolkit.cluster.running_nodes()
    )


def _crash_all(toolkit: FaultToolkit, how: Termination, fault: Fault) -> str:
    """Crash every running node. They come back one after another, `for_s` apart."""
    return ", ".join(
        toolkit.crash(name, how, fault.for_s * (1 + position))
        for position, name in enumerate(toolkit.cluster.running_nodes())
    )


def change_address(toolkit: FaultToolkit, fault: Fault) -> str:
    """Restart a node at another address.

    This happens only if the node knows the current addresses of all others, because it has to find them.
    No protocol could reconnect two nodes that have both moved without the other knowing.
    """
    name = toolkit.pick_node(fault)
    if not toolkit.cluster.knows_all_addresses(name):
        return ""
    description = toolkit.crash(name, Termination.KILL, fault.for_s)
    toolkit.cluster.change_address(name)
    return f"{description}, back at another address"


def change_all_addresses(toolkit: FaultToolkit, fault: Fault) -> str:
    """Restart all nodes at new addresses, as a launcher does when its ports are taken.

    The configuration files have the new addresses, and every address stored on disk is wrong.
    """
    description = _crash_all(toolkit, Termination.KILL, fault)
    for name in toolkit.cluster.hosts:
        toolkit.cluster.change_address(name)
    toolkit.cluster.publish_addresses()
    return f"{description}; all are back at other addresses"


def stop_gracefully(toolkit: FaultToolkit, fault: Fault) -> str:
    """Ask a leader to stop. It transfers leadership, drains and exits, and its supervisor restarts it."""
    name = toolkit.pick_leader(fault)
    host = toolkit.host(name)
    if host.node is None or host.process is None:
        return ""
    toolkit.loop.deliver(host.process, host.node.begin_stop)
    return f"stop {name}"


def pause_node(toolkit: FaultToolkit, fault: Fault) -> str:
    """Freeze the process of a random node, as SIGSTOP would."""
    return toolkit.pause(toolkit.pick_node(fault), fault.for_s)


def pause_leader(toolkit: FaultToolkit, fault: Fault) -> str:
    """Freeze the process of a leader, as SIGSTOP would."""
    return toolkit.pause(toolkit.pick_leader(fault), fault.for_s)


# -- the network -------------------------------------------------------------------------------------------------------


def _block_and_describe(toolkit: FaultToolkit, links: Links, for_s: float, description: str) -> str:
    """Block the links and return `description` with the duration.

    If all of them were blocked already, return "", so that the fault does not count.
    """
    any_open = any(not toolkit.cluster.network.link(*link).blocked for link in links)
    toolkit.block(links, for_s)
    return f"{description} for {for_s} s" if any_open else ""


def partition_pair(toolkit: FaultToolkit, fault: Fault) -> str:
    """Partition two nodes, usually in one direction only."""
    source = pick(list(toolkit.cluster.hosts), fault.draws[0])
    target = pick(toolkit.other_nodes(source), fault.draws[1])
    links = [(source, target)]
    if fault.draws[2] >= ONE_WAY_PARTITION_SHARE:
        links.append((target, source))
    return _block_and_describe(toolkit, links, fault.for_s, f"cut {links}")


def isolate_leader(toolkit: FaultToolkit, fault: Fault) -> str:
    """Partition a leader from all other nodes, and half of the time from the clients too.

    The partition is silent, or resets the connections as a firewall or a proxy would. The live leader then looks dead
    to its followers. Sometimes it is also paused for a part of that time.
    """
    name = toolkit.pick_leader(fault)
    clients_stay_connected = fault.draws[2] < CLIENTS_STAY_CONNECTED_SHARE
    hosts = list(toolkit.cluster.hosts) if clients_stay_connected else toolkit.all_hosts()  # including the leader
    summary = f"isolate {name} from {len(hosts) - 1} other hosts"
    description = _block_and_describe(toolkit, both_ways(name, hosts), fault.for_s, summary)
    rng = rng_for(fault)
    if not description or rng.random() >= FIREWALL_SHARE:
        return description
    for host in hosts:
        toolkit.cluster.network.reset(name, host)
    description += ", with connections reset"
    if rng.random() < PAUSED_BEHIND_FIREWALL_SHARE:
        pause_description = toolkit.pause(name, fault.for_s * rng.random())
        if pause_description:
            description += f", {pause_description}"
    return description


def isolate_one_way(toolkit: FaultToolkit, fault: Fault) -> str:
    """Block either all traffic from other nodes to a leader, or all traffic from the leader to them."""
    name = toolkit.pick_leader(fault)
    others = toolkit.other_nodes(name)
    if fault.draws[2] < INBOUND_BLOCK_SHARE:
        inbound = [(other, name) for other in others]
        return _block_and_describe(toolkit, inbound, fault.for_s, f"{name} receives no messages")
    outbound = [(name, other) for other in others]
    return _block_and_describe(toolkit, outbound, fault.for_s, f"{name} is heard by nobody")


def split_cluster(toolkit: FaultToolkit, fault: Fault) -> str:
    """Partition the nodes into two groups of random size."""
    names = list(toolkit.cluster.hosts)
    first = int(fault.draws[0] * len(names))
    rotated = names[first:] + names[:first]
    side_size = 1 + int(fault.draws[1] * (len(names) - 1))
    side = set(rotated[:side_size])
    links = [(source, target) for source in names for target in names if (source in side) != (target in side)]
    return _block_and_describe(toolkit, links, fault.for_s, f"split {sorted(side)} off")


def partition_client(toolkit: FaultToolkit, fault: Fault) -> str:
    """Block a client's requests to one node, and half of the time the replies too."""
    client = pick([process.host for process in toolkit.cluster.client_processes], fault.draws[0])
    name = pick(list(toolkit.cluster.hosts), fault.draws[1])
    links = [(client, name)]
    if fault.draws[2] >= ONE_WAY_CLIENT_PARTITION_SHARE:
        links.append((name, client))
    return _block_and_describe(toolkit, links, fault.for_s, f"cut {client} and {name}")


def _pick_node_and_peer(toolkit: FaultToolkit, fault: Fault) -> tuple[str, str]:
    """Choose a node and any other host, which may be a client."""
    node = pick(list(toolkit.cluster.hosts), fault.draws[0])
    return node, pick([name for name in toolkit.all_hosts() if name != node], fault.draws[1])


def reset_connections(toolkit: FaultToolkit, fault: Fault) -> str:
    """Reset the connections between a node and another host, which discards the messages in flight."""
    node, peer = _pick_node_and_peer(toolkit, fault)
    toolkit.cluster.network.reset(node, peer)
    return f"reset {node} and {peer}"


def linger_connections(toolkit: FaultToolkit, fault: Fault) -> str:
    """Break the connections between a node and another host, but at first only for the side that opened them.

    The other side receives the messages in flight `for_s` later, and so after those sent on a new connection.
    """
    node, peer = _pick_node_and_peer(toolkit, fault)
    toolkit.cluster.network.linger(node, peer, fault.for_s)
    return f"connections of {node} and {peer} linger for {fault.for_s} s"


def clog_links(toolkit: FaultToolkit, fault: Fault) -> FaultScript:
    """Block random links of one host again and again, each time briefly. No message is lost."""
    name = pick(toolkit.all_hosts(), fault.draws[0])
    links = both_ways(name, toolkit.all_hosts())
    rng = rng_for(fault)
    deadline = toolkit.loop.now + fault.for_s
    toolkit.record(fault.kind, f"links of {name} clog for {fault.for_s} s")
    while toolkit.loop.now < deadline:
        clogged = rng.sample(links, 1 + rng.randrange(len(links)))
        toolkit.block(clogged, CLOG_S_MIN * CLOG_RANGE_FACTOR ** rng.random())
        yield rng.expovariate(1 / CLOG_PAUSE_MEAN_S)


def slow_links(toolkit: FaultToolkit, fault: Fault) -> str:
    """Multiply the latency of all links of one host."""
    name = pick(toolkit.all_hosts(), fault.draws[0])
    factor = SLOWDOWN_MAX ** fault.draws[1]
    links = [toolkit.cluster.network.link(*hosts) for hosts in both_ways(name, toolkit.all_hosts())]

    def set_slowdown(slowdown: float) -> None:
        for link in links:
            link.slowdown = slowdown

    set_slowdown(factor)
    toolkit.undo_after(fault.for_s, lambda: set_slowdown(1.0))
    return f"links of {name} {factor:.1f} times slower for {fault.for_s} s"


# -- disks and clocks --------------------------------------------------------------------------------------------------


def slow_disk(toolkit: FaultToolkit, fault: Fault) -> str:
    """Multiply the time that a leader's syncs take."""
    name = toolkit.pick_leader(fault)
    storage = toolkit.host(name).storage
    storage.slowdown = SLOWDOWN_MAX ** fault.draws[2]
    toolkit.undo_after(fault.for_s, lambda: setattr(storage, "slowdown", 1.0))
    return f"disk of {name} {storage.slowdown:.1f} times slower for {fault.for_s} s"


def stall_disk(toolkit: FaultToolkit, fault: Fault) -> str:
    """Keep a leader's syncs from finishing for as long as the fault lasts."""
    name = toolkit.pick_leader(fault)
    toolkit.host(name).storage.stalled_until = toolkit.loop.now + fault.for_s
    return f"disk of {name} stalls for {fault.for_s} s"


def stall_state(toolkit: FaultToolkit, fault: Fault) -> str:
    """Stall the store that holds a leader's applied state. Its log still works, but it cannot apply entries."""
    return toolkit.stall_state(toolkit.pick_leader(fault), fault.for_s)


def fill_disk(toolkit: FaultToolkit, fault: Fault) -> str:
    """Leave a leader's disk with almost no free space."""
    name = toolkit.pick_leader(fault)
    free_bytes = int(fault.draws[2] * FULL_DISK_FREE_BYTES_MAX)
    toolkit.undo_after(fault.for_s, toolkit.target.limit_disk(toolkit.host(name), free_bytes))
    return f"disk of {name} is full for {fault.for_s} s"


def fail_sync(toolkit: FaultToolkit, fault: Fault) -> FaultScript:
    """Make one of a leader's next few syncs fail. The fault counts only once the sync has failed."""
    name = toolkit.pick_leader(fault)
    host = toolkit.host(name)
    disk = host.storage.disk
    disk.fail_sync_in = 1 + int(fault.draws[2] * SYNCS_UNTIL_FAILURE_MAX)
    host.failure_expected = True
    # The disk counts `fail_sync_in` down with each sync, and sets it to None when the sync fails.
    while host.storage.disk is disk and disk.fail_sync_in is not None:
        yield SYNC_FAILURE_POLL_S
    if host.storage.disk is disk:
        toolkit.record(fault.kind, f"a sync of {name} failed")
    else:  # the disk was replaced before a sync failed
        host.failure_expected = host.storage.disk.fail_sync_in is not None


def fail_reads(toolkit: FaultToolkit, fault: Fault) -> str:
    """Make a node's disk reads fail. A node notices that when it starts, so it is usually restarted too."""
    name = toolkit.pick_node(fault)
    toolkit.host(name).storage.unreadable_until = toolkit.loop.now + fault.for_s
    crash_description = ""
    if fault.draws[1] < RESTART_WHEN_UNREADABLE_SHARE:
        crash_description = toolkit.crash(name, Termination.KILL, fault.for_s / 2)
    return f"the disk of {name} cannot be read for {fault.for_s} s; {crash_description}"


def jump_wall_clock(toolkit: FaultToolkit, fault: Fault) -> str:
    """Set a node's wall clock to a random time. Its monotonic clock is not affected."""
    name = toolkit.pick_node(fault)
    toolkit.host(name).clock.wall_offset_ms = int((fault.draws[1] - 0.5) * WALL_CLOCK_RANGE_MS)
    return f"wall clock of {name} jumps"


def change_clock_rate(toolkit: FaultToolkit, fault: Fault) -> str:
    """Make a node's clock run fast or slow, within what leases tolerate."""
    name = toolkit.pick_node(fault)
    host = toolkit.host(name)
    toolkit.target.set_clock_rate(host, 1.0 + CLOCK_DRIFT_MAX * (2 * fault.draws[1] - 1))
    return f"clock of {name} runs at {host.clock.rate:.3f}"
