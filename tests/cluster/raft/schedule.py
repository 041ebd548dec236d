"""The actions from which tests draw random schedules, and the recovery after the faults stop."""

from tests.cluster.raft.changes import choose_configuration, gone

MAIL_MAX = 200


def pick(cluster, number):
    return list(cluster.replicas)[number % len(cluster.replicas)]


def pick_at_most_one(replicas, number):
    """Pick one of the candidates, or none if there are none."""
    return [replicas[number % len(replicas)]] if replicas else []


def live(cluster, number):
    return pick_at_most_one(cluster.up(), number)


def leading(cluster, number):
    """Pick a replica that believes it is the leader, possibly a deposed one."""
    return pick_at_most_one(cluster.leaders(), number) or live(cluster, number)


def propose(cluster, a, b):
    for replica in leading(cluster, a):
        number = cluster.next_context()
        replica.propose(*(bytes([number % 251, position]) * (1 + b % 9) for position in range(1 + b % 7)))


def bounce(cluster, a, b):
    """Restart a replica before the others notice."""
    for replica in live(cluster, a):
        replica.crash(surviving_records=b % 3)
        replica.start()


def restart(cluster, a, b):
    for replica in pick_at_most_one([member for member in cluster.replicas.values() if not member.up], a):
        replica.start()
        for member in cluster.up():
            member.core.peer_reconnected(replica.replica)


def cut(cluster, a, b):
    if pick(cluster, a) != pick(cluster, b):
        cluster.cut.add((pick(cluster, a), pick(cluster, b)))


def compact(cluster, a, b):
    for replica in live(cluster, a):
        replica.compact(replica.core.applied_index if b % 2 else replica.core.compaction_point())


def transfer(cluster, a, b):
    for replica in pick_at_most_one(cluster.leaders(), a):
        voters = replica.core.configuration.voters
        replica.core.transfer_leadership(voters[b % len(voters)])


def reconfigure(cluster, a, b):
    for replica in pick_at_most_one(cluster.leaders(), a):
        replica.reconfigure(choose_configuration(cluster, replica.core.configuration, b % 9, a))


def split(cluster, a, b):
    """Replace most voters, and partition the old from the new before the old ones learn of it.

    Both sides keep running, but neither may elect a leader or commit alone.
    """
    cluster.heal()
    for kind in (0, 6):
        cluster.run(4)
        for leader in cluster.leaders():
            leader.reconfigure(choose_configuration(cluster, leader.core.configuration, kind, a))
    holder = next((replica for replica in cluster.up() if replica.core.configuration.joint), None)
    if holder is None:
        return
    inside = set(holder.core.configuration.voters)
    cluster.cut |= {
        (sender, receiver)
        for sender in cluster.replicas
        for receiver in cluster.replicas
        if (sender in inside) != (receiver in inside)
    }
    for _ in range(b % 8):
        cluster.tick(1 + a % 3)
        cluster.work()
        cluster.work()
    for replica in cluster.up():
        replica.core.campaign(force=a % 2 == 0)
    for _ in range(4):
        cluster.work()
    for replica in cluster.leaders():
        replica.propose(bytes([a, b]))


def coup(cluster, a, b):
    """Isolate the leader with uncommitted entries, and let the others elect a new one."""
    for replica in leading(cluster, a):
        others = [member for member in cluster.up() if member is not replica]
        if not others:
            return
        cluster.isolate(replica.replica)
        propose(cluster, a, b)
        cluster.tick(1 + b % 8)
        for member in others[: 1 + a % 2]:
            member.core.campaign(force=b % 2 == 0)
        for _ in range(b % 5):
            cluster.work()
        for member in cluster.leaders():
            member.propose(bytes([b, a]))


def read(cluster, a, b):
    """Start a linearizable read. Half of them also ask for a lease, which `check_leases` then watches."""
    for replica in leading(cluster, a):
        if b % 2:
            replica.core.lease_read_index()
        replica.read()


def reverse(cluster, a, b):
    """Deliver messages in reverse order, some of them twice."""
    cluster.mail.reverse()
    for position in range(min(len(cluster.mail), a % 6)):
        cluster.deliver(position, keep=True)


def hint(cluster, a, b):
    for replica in cluster.up():
        replica.core.commit_overdue(replica.core.commit_index + 1)
    for replica in live(cluster, a):
        if b % 2:
            replica.core.peer_disconnected(replica.core.leader)
        else:
            replica.core.peer_reconnected(pick(cluster, b))


def retire(cluster, a, b):
    """Delete a removed replica. Until then it may disrupt the cluster."""
    for former in pick_at_most_one(gone(cluster), a):
        del cluster.replicas[former.replica]


def tick_one(cluster, a, b):
    cluster.tick(1 + b % 8, only=[pick(cluster, a)])


ACTIONS = {
    "work": (28, lambda cluster, a, b: cluster.work()),
    "tick": (12, lambda cluster, a, b: cluster.tick(1 + a % 4)),
    "begin": (8, lambda cluster, a, b: [replica.begin() for replica in live(cluster, a)]),
    "finish": (5, lambda cluster, a, b: [replica.finish() for replica in live(cluster, a)]),
    "deliver": (12, lambda cluster, a, b: cluster.mail and cluster.deliver(a % len(cluster.mail), keep=b % 4 == 0)),
    "drop": (3, lambda cluster, a, b: cluster.mail and cluster.drop(a % len(cluster.mail))),
    "propose": (10, propose),
    "read": (4, read),
    "crash": (1, lambda cluster, a, b: [replica.crash(surviving_records=b % 4) for replica in live(cluster, a)]),
    "bounce": (2, bounce),
    "restart": (4, restart),
    "cut": (2, cut),
    "isolate": (1, lambda cluster, a, b: cluster.isolate(pick(cluster, a))),
    "heal": (3, lambda cluster, a, b: cluster.heal()),
    "compact": (3, compact),
    "transfer": (2, transfer),
    "reconfigure": (0, reconfigure),
    "split": (0, split),
    "retire": (0, retire),
    "campaign": (2, lambda cluster, a, b: [replica.core.campaign(force=b % 2 == 0) for replica in live(cluster, a)]),
    "coup": (3, coup),
    "reverse": (3, reverse),
    "hint": (2, hint),
    "wake": (1, lambda cluster, a, b: [replica.core.wake() for replica in live(cluster, a)]),
}
"""What may happen, and how often."""

WEIGHTED = [name for name, (weight, _) in ACTIONS.items() for _ in range(weight)]
MOVING = WEIGHTED + ["reconfigure"] * 12 + ["split"] + ["retire"] * 2
"""The same with membership changes."""


def perform(cluster, action):
    name, a, b = action
    ACTIONS[name][1](cluster, a, b)
    while len(cluster.mail) > MAIL_MAX:
        cluster.drop(0)
    cluster.check()


def perform_out_of_step(cluster, action):
    """Perform an action with unsynchronized clocks. Leases are then unsafe, but all other invariants hold."""
    name, a, b = action
    cluster.in_step = False
    if name == "tick":
        tick_one(cluster, a, b)
        return
    if name in ("campaign", "coup", "split"):
        cluster.expire_promises()
    perform(cluster, action)


def converge(cluster):
    """Stop the faults and check that the cluster elects a leader, commits, converges and quiesces.

    Removed replicas must not prevent any of this.
    """
    cluster.heal()
    for replica in cluster.replicas.values():
        if not replica.up:
            replica.start()
    limit = 12 * cluster.settings.election_ticks_max
    _run_until(cluster, limit, lambda: bool(settled(cluster)))
    before = cluster.invariants.commit
    _run_until(cluster, limit, lambda: any(replica.propose(b"calm") for replica in settled(cluster)[:1]))
    _run_until(
        cluster, limit, lambda: all(replica.core.quiescent for replica in settled(cluster)) and bool(settled(cluster))
    )
    members = settled(cluster)
    assert cluster.invariants.commit > before, "the new entry was not committed"
    indexes = {(replica.core.log.last_index, replica.core.commit_index, replica.machine.index) for replica in members}
    assert indexes == {(cluster.invariants.commit,) * 3}, f"silent, but not equal: {indexes}"
    assert len({replica.machine.chain for replica in members}) == 1, "the states differ"
    assert not any(replica.reads for replica in members), "a read was never answered"
    if len(cluster.replicas) > len(members):
        term = members[0].core.term
        cluster.run(3 * cluster.settings.election_ticks_max)
        assert settled(cluster)[:1] == members[:1] and members[0].core.term == term, "a removed replica disturbs"


def settled(cluster):
    """Return the members, leader first, if they agree on the leader and no change is in progress. Otherwise none."""
    for leader in cluster.leaders():
        core = leader.core
        members = [leader] + [cluster.replicas[peer] for peer in core.peers if peer in cluster.replicas]
        agree = {(replica.core.leader, replica.core.term, replica.core.configuration) for replica in members}
        over = core.term_start <= core.commit_index >= core.configuration_index and not core.configuration.joint
        if over and len(agree) == 1 and len(members) == len(core.configuration.members):
            return members
    return []


def _run_until(cluster, ticks, done):
    for _ in range(ticks):
        cluster.tick()
        cluster.settle()
        if done():
            return
    states = [
        (replica.replica, replica.core.role.value, replica.core.term, replica.core.quiescent, replica.core._progress)
        for replica in cluster.up()
    ]
    raise AssertionError(f"not within {ticks} ticks: {states}")
