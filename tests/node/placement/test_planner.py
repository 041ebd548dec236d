"""The driver's decisions: which moves start, and that a cluster converges despite random failures."""

import random
from dataclasses import replace

import pytest

from tenfold.cluster.errors import Code
from tenfold.cluster.limits import DEFAULT
from tenfold.cluster.membership.state import ELIGIBLE_STATES, MemberState, state_of
from tenfold.cluster.ring.placement import EXPECTED_STATES, Move, MoveReason, Plan, Planner, moves_in_progress
from tenfold.cluster.ring.shard_map import shards_on
from tenfold.node.placement.planner import ClusterStatus, decide
from tenfold.proto.gen.meta_pb2 import MetaCommand, SettleShard
from tenfold.proto.gen.node_pb2 import ReplicaStatus, StatusReply
from tests.node.placement.driver_model import ModelCluster
from tests.node.placement.planner_rounds import START_REBALANCE, apply_decision, decide_round

LIMITS = replace(DEFAULT, nodes_max=9)


def cluster(nodes=3, shards=6, replicas=3, limits=LIMITS, new=""):
    """Return a model cluster, with an empty extra member called `new` if that is set."""
    model = ModelCluster(nodes, shards, replicas, limits)
    if new:
        model.join(new)
        model.detect(new)
    return model


def additions(decision):
    """Return the decision's commands that add a replica to shard 1."""
    return [command.add_replica for command in decision.commands if command.add_replica.shard == 1]


def run_groups(model):
    """Let every Raft group do all it can for the current map."""
    for _ in range(6):
        for shard in range(len(model.groups)):
            model.reconcile(shard)
            model.catch_up(shard)


def until_settled(model, rounds=200):
    for number in range(rounds):
        decision = decide_round(model)
        if decision.settled:
            return number
        apply_decision(model, decision)
        run_groups(model)
        assert model.has_intact_quorums()
    raise AssertionError(f"not settled after {rounds} looks: {decision}")


def command_names(decision):
    return [command.WhichOneof("command") for command in decision.commands]


def test_a_rebalance_starts_within_its_limits_and_finishes():
    model = cluster(new="n4")
    assert decide_round(model).settled, "nothing moves without a rebalance"
    model.command(START_REBALANCE)
    first = decide_round(model)
    assert command_names(first) == ["add_replica"] * LIMITS.moves_per_node_max, (
        "no more learners at a time on the new node"
    )
    assert len(first.waiting) == 4
    until_settled(model)
    model.check_reached()
    assert not model.map.rebalancing and len(shards_on(model.map, "n4")) == 4
    leads = [model.map.shards[shard].replicas[0].node for shard in range(1, 7)]
    assert max(leads.count(node) for node in model.names) <= 2


def test_no_move_goes_to_a_node_that_does_not_answer():
    model = cluster(new="n4")
    model.command(START_REBALANCE)
    decision = decide_round(model, "n4")
    assert not decision.commands and len(decision.waiting) == 4
    assert decision.stuck == "n4 does not respond"


def test_no_move_starts_without_a_leader_or_a_healthy_majority():
    model = cluster(nodes=4, shards=1)
    node, *others = [replica.node for replica in model.map.shards[1].replicas]
    model.state(node, MemberState.LEAVING)

    def quarantine_followers(answers):
        for row in [row for answer in answers for row in answer.replicas if row.shard == 1 and row.role != "leader"]:
            row.role = "quarantined"

    for decision, reason in (
        (decide_round(model, *others), ""),
        (decide_round(model, alter=quarantine_followers), ": only 1 of 3 voters are healthy"),
    ):
        assert not additions(decision) and f"shard 1{reason}" in decision.stuck


def test_no_move_goes_to_a_node_that_waits_for_the_epoch_of_its_data_loss():
    """The map lists the node as up until the failure detector notices."""
    model = cluster(nodes=4, shards=1)
    model.state(model.map.shards[1].replicas[2].node, MemberState.LEAVING)
    (add,) = additions(decide_round(model))

    def lost(answers):
        next(reply for reply in answers if reply.node == add.node).lost = True

    decision = decide_round(model, alter=lost)
    assert not additions(decision) and f"{add.node} has lost its disk" in decision.stuck


def test_only_a_leader_of_the_latest_term_counts():
    model = cluster(nodes=4, shards=1)
    answers = [model.answer(node) for node in model.names]
    status = ClusterStatus(model.map, answers)
    assert status.leader(1) is not None
    follower = next(row for answer in answers for row in answer.replicas if row.shard == 1 and row.role == "follower")
    follower.term = 2
    assert ClusterStatus(model.map, answers).leader(1) is None, "the leader of term 1 may have been deposed"
    follower.role = "leader"
    for order in (answers, answers[::-1]):
        leader = ClusterStatus(model.map, order).leader(1)
        assert leader is not None and leader.replica == follower.replica


def changing_row():
    """Return a cluster with a move in progress in shard 1, the learner's id and the leader's status."""
    model = cluster(nodes=4, shards=1)
    source = model.map.shards[1].replicas[2].node
    model.state(source, MemberState.LEAVING)
    apply_decision(model, decide_round(model))
    learner = max(replica.id for replica in model.map.shards[1].replicas)
    leader = ReplicaStatus(shard=1, replica=1, role="leader", term=3, voters=[1, 2, 3], learners=[learner])
    leader.configuration_version = model.map.shards[1].version
    leader.configuration_applied = True
    return model, learner, leader


def settling_commands(model, leader, *quarantined):
    rows = [ReplicaStatus(shard=1, replica=number, role="quarantined") for number in quarantined]
    answers = ClusterStatus(model.map, [StatusReply(node="n1", replicas=[leader, *rows])])
    plan = Planner().plan(model.map, answers.quarantined)
    return [
        command
        for command in decide(model.map, plan, answers, LIMITS).commands
        if command.WhichOneof("command") != "add_replica"
    ]


def test_a_change_is_settled_only_after_the_group_has_committed_it():
    model, learner, leader = changing_row()
    version = model.map.shards[1].version
    assert settling_commands(model, leader) == [], "the learner catches up"
    del leader.voters[:], leader.learners[:]
    leader.voters.extend([1, 2, learner])
    settle = MetaCommand(settle=SettleShard(shard=1, version=version, voters=[1, 2, learner]))
    assert settling_commands(model, leader) == [settle]
    for field, value in (("configuration_applied", False), ("configuration_version", version - 1)):
        unfinished = ReplicaStatus()
        unfinished.CopyFrom(leader)
        setattr(unfinished, field, value)
        assert settling_commands(model, unfinished) == [], field
    leader.outgoing.extend([1, 2, 3])
    assert settling_commands(model, leader) == [], "it is joint"


@pytest.mark.parametrize("reason", ["down", "leaving", "quarantined"])
def test_a_learner_that_cannot_finish_is_abandoned(reason):
    model, learner, leader = changing_row()
    node = model.node_of[1, learner]
    if reason == "leaving":
        model.join("n5")
        model.detect("n5")
        assert model.state(node, MemberState.LEAVING).name == "OK"
    elif reason == "down":
        model.state(node, MemberState.SUSPECT)
        assert settling_commands(model, leader) == [], "not for being suspect"
        model.state(node, MemberState.DOWN)
    commands = settling_commands(model, leader, *([learner] if reason == "quarantined" else []))
    assert [command.retire_replica.replica for command in commands] == [learner]
    leader.voters.append(learner)
    leader.outgoing.extend([1, 2, 3])
    assert settling_commands(model, leader, *([learner] if reason == "quarantined" else [])) == [], "it votes already"


def test_a_retirement_that_was_undone_too_late_is_repeated():
    model = cluster(nodes=5, shards=1)
    assert model.kill("n5")
    model.detect("n5")
    model.detect("n5")
    apply_decision(model, decide_round(model))
    (undo,) = [command for command in decide_round(model, "n3", "n4").commands if command.retire_replica.undo]
    run_groups(model)
    assert 5 not in model.groups[0].voters and model.command(undo) is Code.OK
    until_settled(model)
    model.check_reached()


def test_no_healthy_voter_is_retired_while_another_is_unhealthy():
    model = cluster(nodes=5, shards=1)
    model.state("n5", MemberState.LEAVING)
    assert [
        command.retire_replica.replica for command in decide_round(model).commands if command.HasField("retire_replica")
    ] == [5]
    decision = decide_round(model, "n2")
    assert not [command for command in decision.commands if command.HasField("retire_replica")]
    assert "shard 0: only 4 of 5 voters are healthy, and one would be removed without a replacement" in decision.stuck


@pytest.mark.long
@pytest.mark.parametrize("seed", range(40))
def test_the_cluster_converges_despite_random_failures_and_driver_crashes(seed):
    """Decisions use stale and partial replies, are applied in part, and are redone by a driver with no memory.

    Between any two steps a node may stop or fail, a replica may be corrupted, or a drain may start or be cancelled.
    Every group must keep an intact quorum and reach its placement in the end.
    """
    rng = random.Random(seed)
    limits = replace(LIMITS, moves_max=rng.randint(1, 4), moves_per_node_max=rng.randint(1, 2))
    model = cluster(rng.randint(3, 6), rng.randint(1, 6), rng.choice([1, 2, 3, 3]), limits)
    pending = []
    for _ in range(rng.randint(10, 80)):
        disturb(model, rng)
        action = rng.choice(["decide", "decide", "command", "die", "group", "group", "learn", "detect"])
        shard = rng.randrange(len(model.groups))
        if action == "decide":
            pending = list(model.decision([node for node in sorted(model.up) if rng.randrange(10)]).commands)
        elif action == "command" and pending:
            model.command(pending.pop(0))
            if rng.getrandbits(1):
                model.follow()
        elif action == "die":
            pending = []
        elif action == "group":
            model.reconcile(shard)
        elif action == "learn":
            model.follow()
            model.catch_up(shard)
        elif action == "detect":
            model.detect(rng.choice(model.names))
        assert model.has_intact_quorums()
        assert len(moves_in_progress(model.map)) <= limits.moves_max
    heal(model)


def disturb(model, rng):
    """Inject at most one random fault or operator action."""
    node = rng.choice(model.names)
    eligible = sum(
        state_of(member) in ELIGIBLE_STATES and member.node not in model.dead for member in model.map.members
    )
    spare = eligible > model.map.replication_factor
    holders = sorted(key for key in model.node_of if key in model.intact)
    faults = {
        "stop": lambda: model.up.discard(node),
        "start": lambda: node in model.dead or model.up.add(node),
        "kill": lambda: spare and model.kill(node),
        "rot": lambda: model.corrupt_replica(*rng.choice(holders)),
        "drain": lambda: spare and model.state(node, MemberState.LEAVING),
        "keep": lambda: model.command(MetaCommand(keep_member=node)),
        "join": lambda: len(model.names) < 9 and model.join(f"n{len(model.names) + 1}"),
        "rebalance": lambda: model.command(START_REBALANCE),
    }
    if fault := rng.choice(["", "", "", "", "start", *faults]):
        faults[fault]()


def heal(model):
    """Restart all surviving nodes and check that the cluster converges, if enough members are left."""
    model.up |= set(model.names) - model.dead
    model.follow()
    for _ in range(3):
        for node in model.names:
            model.detect(node)
    eligible = [member for member in model.map.members if state_of(member) in ELIGIBLE_STATES]
    if len(eligible) < model.map.replication_factor:
        return
    until_settled(model)
    # An operator removes the members that never come back, so that the metadata shard stops waiting for them.
    for member in list(model.map.members):
        if state_of(member) in EXPECTED_STATES:
            model.command(MetaCommand(remove_member=member.node))
    until_settled(model)
    model.check_reached()
    assert not model.map.rebalancing


@pytest.mark.parametrize(("avoided", "targets"), [((), ["n5"]), (("n5",), [])])
def test_a_rebalance_to_an_avoided_node_does_not_overtake_a_repair_of_its_shard(avoided, targets):
    model = cluster(new="n4")
    model.join("n5")
    model.detect("n5")
    moves = [Move(shard, 3, "n3", "n4", MoveReason.REPAIR) for shard in (3, 2, 1)]  # n4 takes two at a time.
    moves.append(Move(1, 1, "n1", "n5", MoveReason.REBALANCE))
    status = ClusterStatus(model.map, [model.answer(node) for node in model.names], avoided=avoided)
    decision = decide(model.map, Plan(moves, "", {}), status, LIMITS)
    assert [addition.node for addition in additions(decision)] == targets
