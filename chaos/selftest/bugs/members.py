"""Planted bugs in membership changes, replica moves and rebalancing.

While a shard's voters change, it has a joint configuration: both the old ("outgoing") and the new voters must form a
majority (Raft paper, section 6). A learner receives the log but has no vote. `row` is a shard's entry in the shard
map, which lists its replicas. A shard's leader reconciles its Raft configuration with that row, and `view` is what the
leader knows: the current configuration, and which replicas have caught up.
"""

from collections.abc import Set

from tenfold.chaos.selftest.bugs.patch import Patch, collect_bugs, plant
from tenfold.cluster.limits import Limits
from tenfold.cluster.membership.state import MemberState
from tenfold.cluster.raft import core, election, follower, quorum, reconfigure, replication
from tenfold.cluster.raft import state as raft_state
from tenfold.cluster.raft.configuration import Configuration
from tenfold.cluster.raft.core import RaftCore
from tenfold.cluster.raft.messages import NOBODY, Message, SnapshotPoint
from tenfold.cluster.raft.state import LeaderState, State
from tenfold.cluster.ring import placement
from tenfold.cluster.ring.shard_map import LEAVING, staying_replicas
from tenfold.cluster.types import Role
from tenfold.node.placement import driver, local_shards, planner, reconciler
from tenfold.node.replication.replica import Replica
from tenfold.proto.gen.meta_pb2 import Replica as ReplicaRow
from tenfold.proto.gen.meta_pb2 import Shard, ShardMap
from tenfold.proto.gen.node_pb2 import ReplicaStatus

ORIGINAL_DECIDE = planner.decide
ORIGINAL_ABANDON_FAILED_LEARNER = planner._DecisionBuilder._abandon_failed_learner
ORIGINAL_CHANGE_VOTERS = reconciler._change_voters
ORIGINAL_ON_SNAPSHOT = follower.on_snapshot
ORIGINAL_IS_BOUND_BY_PROMISE = election.is_bound_by_promise

MEMBERSHIP_FAULTS = "usual,members"
"""Two groups of faults: the ordinary ones, such as kills and partitions, and changes of the cluster's members."""


@plant(replication, "quorum_match", faults="members")
def joint_commit_new_only(leadership: LeaderState) -> int:
    """While voters change, a commit needs a majority of the new ones alone."""
    return quorum.quorum_value([progress.match for progress in leadership.voter_progress])


@plant(replication, "quorum_match", faults="members")
def learner_counts(leadership: LeaderState) -> int:
    """A learner counts for a majority of the voters."""
    only_outgoing = [voter for voter in leadership.outgoing_progress if voter not in leadership.voter_progress]
    followers = [member for member in leadership.progress.values() if member not in only_outgoing]
    matches = sorted((progress.match for progress in followers), reverse=True)
    index = matches[len(leadership.voter_progress) // 2]  # the size of a majority still comes from the voters alone
    if leadership.outgoing_progress:
        return min(index, quorum.quorum_value([progress.match for progress in leadership.outgoing_progress]))
    return index


@plant(election, "_count_vote", faults="members")
def joint_vote_new_only(state: State, voter: int, granted: bool) -> None:
    """While voters change, an election is won by the new ones alone.

    A copy of `election._count_vote` that ignores the outgoing voters.
    """
    state.votes.setdefault(voter, granted)
    voters = state.configuration.voters
    if quorum.has_won(state.votes, voters):
        if state.role is Role.PRE_CANDIDATE:
            election._start_election(state, transfer=False)
        else:
            raft_state.become_leader(state)
    elif quorum.has_lost(state.votes, voters):
        raft_state.become_follower(state, state.term, NOBODY)


@plant(reconciler, "_change_voters", Patch(reconfigure, "problem_with_change", lambda *_: ""), faults=MEMBERSHIP_FAULTS)
def no_joint(row: Shard, view: reconciler.LeaderView, target: list[int]) -> reconciler.Step | None:
    """Voters are replaced in one step.

    The joint configuration is skipped, and the Raft core's check that would reject such a change is disabled.
    """
    step = ORIGINAL_CHANGE_VOTERS(row, view, target)
    if isinstance(step, Configuration):
        return Configuration(step.voters, step.learners, outgoing=(), version=step.version)
    return step


@plant(reconciler, "_target_voters", faults=MEMBERSHIP_FAULTS)
def removes_before_promoting(row: Shard, view: reconciler.LeaderView) -> list[int]:
    """A leaving replica loses its vote before its successor is promoted."""
    staying_ids = [replica.id for replica in staying_replicas(row, view.configuration.voters)]
    return [voter for voter in staying_ids if voter in view.configuration.voters or voter in view.caught_up]


def _campaign_without_pre_vote(state: State) -> None:
    """Start a real election at once."""
    election._start_election(state, transfer=False)


@plant(
    election,
    "is_bound_by_promise",
    Patch(election, "_start_pre_election", _campaign_without_pre_vote),
    faults="members",
)
def removed_disturbs(state: State, candidate: int) -> bool:
    """A removed replica starts an election without a pre-vote, and is heard although there is a leader.

    A voter normally ignores candidates while it hears from its leader. Here it ignores only current members.
    """
    return candidate in (*state.peers, state.replica) and ORIGINAL_IS_BOUND_BY_PROMISE(state, candidate)


@plant(RaftCore, "snapshot_point", profile="left behind", faults=MEMBERSHIP_FAULTS)
def snapshot_with_latest_configuration(state: RaftCore) -> SnapshotPoint:
    """A snapshot carries a change of members that is not committed yet."""
    term = state.log.term_at(state.applied_index)
    assert term is not None
    return SnapshotPoint(state.applied_index, term, state.configuration)


@plant(core.HANDLERS, "on_snapshot", profile="left behind", faults=MEMBERSHIP_FAULTS)
def snapshot_install_keeps_own_membership(state: State, message: Message) -> None:
    """A replica that installs a snapshot keeps its old membership."""
    if state.configuration.voters:
        message.configuration = state.configuration
    ORIGINAL_ON_SNAPSHOT(state, message)


@plant(driver, "decide", faults="members")
def rebalance_never_ends(
    shard_map: ShardMap, plan: placement.Plan, status: planner.ClusterStatus, limits: Limits
) -> planner.Decision:
    """A rebalance stays open after all replicas have moved.

    The command `set_rebalancing`, which would record its end in the shard map, is dropped.
    """
    decision = ORIGINAL_DECIDE(shard_map, plan, status, limits)
    decision.commands = [command for command in decision.commands if not command.HasField("set_rebalancing")]
    return decision


@plant(planner._DecisionBuilder, "_abandon_failed_learner", faults="lose-target")
def moves_wait_for_dead_targets(
    builder: planner._DecisionBuilder, shard: Shard, learner: ReplicaRow, leader: ReplicaStatus
) -> None:
    """A move is not given up when its target is declared down, but only when an operator removes that."""
    if builder._states[learner.node] is not MemberState.DOWN:
        ORIGINAL_ABANDON_FAILED_LEARNER(builder, shard, learner, leader)


@plant(core.HANDLERS, "on_pre_vote", faults="hide-promotion")
def learners_ignore_candidates(state: State, message: Message) -> None:
    """A replica supports no candidate until it has heard of its own promotion."""
    if state.configuration.votes(state.replica):
        election.on_pre_vote(state, message)


@plant(local_shards, "_is_gone", faults=MEMBERSHIP_FAULTS)
def drops_while_it_votes(shard_map: ShardMap, shard: int, node: str, local_id: int) -> bool:
    """A node drops a leaving replica that is still a voter.

    Unlike `local_shards._is_gone`, this does not wait until the map stops listing the replica. `local_id` is the
    id of the node's replica. As in the original, an id that the map has not issued yet is kept.
    """
    row = shard_map.shards[shard]
    staying_ids = (replica.id for replica in row.replicas if replica.stage != LEAVING)
    return local_id < row.next_replica_id and local_id not in staying_ids


@plant(reconciler, "_caught_up_replicas", faults=MEMBERSHIP_FAULTS)
def promotes_at_once(replica: Replica, up: Set[str]) -> set[int]:
    """A new replica gets its vote before it has caught up."""
    return set(replica.core.match_indexes())


@plant(placement, "meta_size", faults="members")
def meta_stays_at_three(eligible: int, expected: int) -> int:
    """The metadata shard does not grow with the cluster.

    "Meta" is the metadata shard, which should have five voters once the cluster has five members. `eligible`
    counts the members that can hold a replica now, and `expected` those that are down or still joining.
    """
    return min(3, eligible + expected)


BUGS = collect_bugs(vars())
