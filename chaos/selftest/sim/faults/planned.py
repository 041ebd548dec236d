"""Traps for the cluster's planned work: transfers of leadership, snapshots, and the steps of a change of members.

Such work follows rules of its own. A transfer, for example, elects a leader while the old one's lease still runs. Each
step takes milliseconds, so a fault at a random time rarely meets one. `traps.py` describes traps and their attacks.
"""

from tenfold.chaos.selftest.sim.faults import basic
from tenfold.chaos.selftest.sim.faults.reconfiguration import all_leaders
from tenfold.chaos.selftest.sim.faults.replication import SNAPSHOT_POLL_S, SNAPSHOT_WAIT_S
from tenfold.chaos.selftest.sim.faults.toolkit import POLL_S, Fault, FaultScript, FaultToolkit, pick, rng_for
from tenfold.chaos.selftest.sim.faults.traps import ACTIONS, TRAP_TIMEOUT_S, attack_node

DEAFEN_SHARE = 0.6
"""The share of attacks on a transfer that only keep the old leader from learning of its successor."""
TRANSFER_POLL_S = 0.0002
TRANSFER_WAIT_S = 0.1
"""A stopping node begins its transfers at once. Each is over within two round trips, hence the frequent polls."""
RECEIVER_SHARE = 0.6
"""The share of attacks on a snapshot that hit its receiver, and not the leader."""
CHANGE_STEPS = 3
"""A move adds a learner, enters a joint configuration, and leaves it."""
CHANGING_KINDS = ("join", "drain", "bury", "replicas", "wipe", "lose-target", "hide-promotion")
IDLE_POLL_S = 0.05
"""The polling interval until a fault of those kinds has given the cluster a reason to move replicas."""


def attack_at_transfer(toolkit: FaultToolkit, fault: Fault) -> FaultScript:
    """Stop a leader cleanly, and attack it or its successor once it has told that to campaign."""
    rng = rng_for(fault)
    toolkit.record(fault.kind, basic.stop_gracefully(toolkit, fault))

    def find_transfer() -> tuple[str, str] | None:
        for name, replica in all_leaders(toolkit):
            if replica.core.transfer_sent and (successor := replica.node_of.get(replica.core.transferring)):
                return name, successor
        return None

    if nodes := (yield from toolkit.wait_for(find_transfer, toolkit.loop.now + TRANSFER_WAIT_S, TRANSFER_POLL_S)):
        leader, successor = nodes
        is_deafened = rng.random() < DEAFEN_SHARE
        action, victim = ("deafen", leader) if is_deafened else (rng.choice(ACTIONS), rng.choice(nodes))
        attack = attack_node(toolkit, action, victim, fault.for_s, rng)
        toolkit.record(fault.kind, attack and f"{leader} transfers a leadership to {successor}: {attack}")


def attack_at_installation(toolkit: FaultToolkit, fault: Fault) -> FaultScript:
    """Partition a follower until it probably needs a snapshot, and attack it or its leader while it installs one."""
    rng = rng_for(fault)
    shard = rng.randint(1, toolkit.cluster.shards)
    follower = pick(toolkit.leader_and_followers(shard)[1], fault.draws[0])
    toolkit.record(fault.kind, toolkit.partition(follower, toolkit.other_nodes(follower), fault.for_s))
    yield fault.for_s

    def is_installing() -> bool:
        """The installation begins with the snapshot's first chunk."""
        host = toolkit.cluster.hosts.get(follower)
        return host is not None and host.node is not None and shard in host.node.snapshots.installer._incoming

    if (yield from toolkit.wait_for(is_installing, toolkit.loop.now + SNAPSHOT_WAIT_S, SNAPSHOT_POLL_S)):
        victim = follower if rng.random() < RECEIVER_SHARE else toolkit.cluster.leader(shard) or follower
        attack = attack_node(toolkit, rng.choice(ACTIONS), victim, fault.for_s, rng)
        toolkit.record(fault.kind, attack and f"{follower} installs a snapshot of shard {shard}: {attack}")


def attack_at_change_step(toolkit: FaultToolkit, fault: Fault) -> FaultScript:
    """Attack a member of a shard as soon as its leader has proposed a random step of a change of members."""
    rng = rng_for(fault)
    deadline = toolkit.loop.now + TRAP_TIMEOUT_S
    steps_to_skip = rng.randrange(CHANGE_STEPS)
    latest_indexes: dict[int, int] = {}  # of each shard's configuration
    while toolkit.loop.now < deadline:
        for name, replica in all_leaders(toolkit):
            core = replica.core
            if core.configuration_index <= latest_indexes.setdefault(replica.shard, core.configuration_index):
                continue
            latest_indexes[replica.shard] = core.configuration_index
            steps_to_skip -= 1
            if steps_to_skip < 0:
                victim = rng.choice([name, rng.choice(sorted(replica.node_of.values()))])
                step = f"shard {replica.shard} changes its members at index {core.configuration_index}"
                attack = attack_node(toolkit, rng.choice(ACTIONS), victim, fault.for_s, rng)
                toolkit.record(fault.kind, attack and f"{step}: {attack}")
                return
        yield IDLE_POLL_S if toolkit.injected_kinds.isdisjoint(CHANGING_KINDS) else POLL_S
