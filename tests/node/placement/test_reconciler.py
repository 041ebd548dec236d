"""The reconciler's next step in a table of cases, and complete membership changes under random events."""

import random
from itertools import product

import pytest

from tenfold.cluster.raft.configuration import Configuration, problem_with_change
from tenfold.cluster.ring import shard_change
from tenfold.node.placement.reconciler import HandOver, LeaderView, is_settled, next_step, preferred_leader
from tenfold.proto.gen.meta_pb2 import AddReplica, Replica, RetireReplica, SettleShard, Shard, ShardMap


def row(row_text, version=5):
    """Parse a row such as `1 2+ 3-`: voter 1, learner 2 and leaving replica 3. Replica i is on node ni."""
    stages = {"+": Replica.LEARNER, "-": Replica.LEAVING}
    replicas = [
        Replica(id=int(token.rstrip("+-")), node=f"n{token.rstrip('+-')}", stage=stages.get(token[-1], Replica.VOTER))
        for token in row_text.split()
    ]
    return Shard(id=1, version=version, replicas=replicas, next_replica_id=100)


def config(voters, learners="", outgoing="", version=5):
    return Configuration(*(tuple(map(int, ids)) for ids in (voters, learners, outgoing)), version=version)


def view(configuration, leader_id=1, *, away=(), behind=(), match=None):
    """Return a leader's view in which all replicas respond and have caught up, except those `away` or `behind`."""
    members = set(configuration.members)
    return LeaderView(
        leader_id,
        configuration,
        members - set(away),
        members - set(away) - set(behind),
        match or dict.fromkeys(members, 9),
    )


TABLE = [
    ("the group matches the row", row("1 2 3"), view(config("123")), None),
    ("the group matches the row, in an older configuration", row("1 2 3"), view(config("123", version=1)), None),
    ("the map is older than the configuration", row("1 2 4+", 4), view(config("123")), None),
    ("the configuration is joint", row("1 2 4 3-"), view(config("124", "", "123")), None),
    ("a learner is wanted", row("1 2 3 4+"), view(config("123", version=4)), config("123", "4")),
    ("two at once", row("1 2 3 4+ 5+"), view(config("123", version=4)), config("123", "45")),
    ("a learner is behind", row("1 2 3 4+"), view(config("123", "4"), behind=[4]), None),
    ("a learner is away", row("1 2 3 4+"), view(config("123", "4"), away=[4]), None),
    ("a learner has caught up", row("1 2 3 4+"), view(config("123", "4")), config("1234", "", "123")),
    ("one of two has", row("1 2 3 4+ 5+"), view(config("123", "45"), behind=[5]), config("1234", "5", "123")),
    ("it replaces one", row("1 2 3- 4+"), view(config("123", "4")), config("124", "", "123")),
    ("it will replace one", row("1 2 3- 4+"), view(config("123", "4"), behind=[4]), None),
    (
        "it is to replace one that is gone",
        row("1 2 3- 4+"),
        view(config("123", "4"), away=[3]),
        config("124", "", "123"),
    ),
    (
        "of two that leave one is replaced",
        row("1 2- 3- 4+ 5+"),
        view(config("123", "45"), behind=[5]),
        config("142", "5", "123"),
    ),
    ("a voter leaves without a replacement", row("1 2 3-"), view(config("123")), config("12", "", "123")),
    ("two leave five", row("1 2 3 4- 5-"), view(config("12345")), config("123", "", "12345")),
    ("a learner is abandoned", row("1 2 3 4-"), view(config("123", "4", version=4)), config("123")),
    ("a learner is missing from the map", row("1 2 3"), view(config("123", "4", version=4)), config("123")),
    ("a voter is missing from the map", row("1 2 3"), view(config("1234", version=4)), config("123", "", "1234")),
    ("one learner for another", row("1 2 3 4- 5+"), view(config("123", "4", version=4)), config("123", "5")),
    ("it was abandoned before it came", row("1 2 3 4-"), view(config("123", version=4)), config("123")),
    ("the new version is committed only once", row("1 2 3 4-"), view(config("123")), None),
    ("it votes already", row("1 2 3 4+"), view(config("1234")), None),
    (
        "it votes already, and the row has a newer version",
        row("1 2 3 4+", 6),
        view(config("1234")),
        config("1234", version=6),
    ),
    ("no majority of the old", row("1 2 3- 4+"), view(config("123", "4"), away=[2, 3]), None),
    ("no majority of the new", row("1 2- 3-"), view(config("123"), away=[1, 2, 3]), None),
    ("a majority of both", row("1 2 3 4+ 5"), view(config("1235", "4"), away=[5]), config("12345", "", "1235")),
    ("the leader goes", row("1- 2 3 4+"), view(config("123", "4"), match={1: 9, 2: 8, 3: 9, 4: 9}), HandOver(3)),
    ("the leader goes, one successor is away", row("1- 2 3 4+"), view(config("123", "4"), away=[3]), HandOver(2)),
    ("the leader goes, no successor yet", row("1- 2 3 4+"), view(config("123", "4"), behind=[2, 3]), None),
    ("the leader goes, only learners stay", row("1- 4+"), view(config("1", "4")), config("4", "", "1")),
    ("the leader waits for its replacement", row("1- 2 3 4+"), view(config("123", "4"), behind=[4]), None),
    ("no voter would be left", row("1-"), view(config("1")), None),
    ("a voter of the map is not in the group", row("1 2 3 4"), view(config("123", version=4)), config("123", "4")),
]


@pytest.mark.parametrize(
    ("desired_row", "leader_view", "step"), [case[1:] for case in TABLE], ids=[case[0] for case in TABLE]
)
def test_next_step(desired_row, leader_view, step):
    actual = next_step(desired_row, leader_view)
    if isinstance(step, Configuration):
        assert isinstance(actual, Configuration)
        assert [set(ids) for ids in (actual.voters, actual.learners, actual.outgoing)] == [
            set(ids) for ids in (step.voters, step.learners, step.outgoing)
        ]
        assert actual.version == step.version
    else:
        assert actual == step


@pytest.mark.parametrize("node", ["n3", "n4"])
def test_a_learner_that_was_promoted_before_it_is_abandoned_stays(node):
    """The driver does not know of the promotion. The old replica has lost its vote, so the group needs the new one."""
    shard = row("1 2 3")
    shard_change.add(shard, AddReplica(shard=1, version=5, node=node, replaces=3), epoch=1)
    shard.version = 6
    configuration = Configuration((1, 2, 100), version=6)
    shard_change.retire(shard, RetireReplica(shard=1, version=6, replica=100))
    shard.version = 7
    assert next_step(shard, view(configuration)) == Configuration((1, 2, 100), version=7)
    assert next_step(shard, view(Configuration((1, 2, 100), version=7))) is None
    shard_change.settle(shard, SettleShard(shard=1, version=7, voters=[1, 2, 100]))
    assert is_settled(shard, configuration)


@pytest.mark.parametrize(
    ("row_text", "configuration", "expected"),
    [
        ("1 2 3", config("123"), True),
        ("3 2 1", config("123", version=1), True),
        ("1 2 3+", config("123"), False),
        ("1 2 3", config("123", "4"), False),
        ("1 2 3", config("123", "", "12"), False),
        ("1 2 3", config("12"), False),
    ],
)
def test_settled(row_text, configuration, expected):
    assert is_settled(row(row_text), configuration) is expected


@pytest.mark.parametrize(
    ("row_text", "departing", "replica"),
    [("1 2 3", set(), 1), ("1 2 3", {"n1"}, 2), ("1- 2+ 3", set(), 3), ("1", {"n1"}, 0)],
)
def test_preferred(row_text, departing, replica):
    assert preferred_leader(ShardMap(), row(row_text), departing) == replica


def changes():
    """Rows as the meta machine writes them: one change at a time, every replica leading once."""
    rows = ["1 2 3 4+", "1- 2 3 4+", "1 2- 3 4+", "1 2 3-", "1- 2 3", "1 2 3 4+ 5+", "1- 4+"]
    return [(row_text, leader) for row_text, leader in product(rows, "123") if leader in row_text]


@pytest.mark.parametrize(("row_text", "leader"), changes())
@pytest.mark.parametrize("seed", range(5))
def test_a_change_finishes_through_valid_steps(row_text, leader, seed):
    """Nodes fail, learners lag and leaders change. Every proposal is valid, and the group ends up matching the row.

    The group never has fewer voters than the smaller of its initial and its final size.
    """
    rng = random.Random(seed)
    desired_row = row(row_text)
    staying = {replica.id for replica in desired_row.replicas if replica.stage != Replica.LEAVING}
    voting = {replica.id for replica in desired_row.replicas if replica.stage != Replica.LEARNER}
    configuration = Configuration(tuple(sorted(voting)), (), (), 4)
    leader_id = int(leader)
    for turn in range(200):
        calm = turn > 150
        away = set() if calm else {peer for peer in configuration.members if peer != leader_id and rng.random() < 0.3}
        behind = set() if calm else {peer for peer in configuration.members if rng.random() < 0.4}
        step = next_step(desired_row, view(configuration, leader_id, away=away, behind=behind))
        if isinstance(step, HandOver):
            assert step.target in configuration.voters and step.target not in away
            leader_id = step.target
        elif step is not None:
            assert problem_with_change(configuration, step) == ""
            assert len(step.voters) >= min(len(staying), len(voting)), "never fewer than before or wanted"
            configuration = step.left() if step.joint else step
            if leader_id not in configuration.voters:
                leader_id = rng.choice(configuration.voters)
    assert set(configuration.voters) == staying and not configuration.learners and configuration.version == 5
