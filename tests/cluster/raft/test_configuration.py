"""Encoding of configurations and legal changes between them. See test_joint.py for configurations in a log."""

import itertools

import pytest
from hypothesis import assume, given
from hypothesis import strategies as st

from tenfold.cluster.raft import quorum
from tenfold.cluster.raft.configuration import Configuration, problem_with_change

U64 = (1 << 64) - 1
ids = st.lists(st.integers(1, U64), unique=True, max_size=7).map(tuple)
few = st.lists(st.integers(1, 5), unique=True, max_size=5).map(tuple)


@given(ids, ids, ids, st.integers(0, U64))
def test_encoding_round_trip(voters, learners, outgoing, version):
    configuration = Configuration(voters, learners, outgoing, version)
    assert Configuration.decode(configuration.encode()) == configuration


def test_malformed_encoding_is_rejected():
    good = Configuration((1, 2, 3), (4,), (1, 2), 9).encode()
    cuts = [good[:size] for size in range(len(good))]
    for bad in (*cuts, good + b"\0", b"\2" + good[1:]):
        with pytest.raises(ValueError, match="configuration"):
            Configuration.decode(bad)


OLD = Configuration((1, 2, 3), (4, 5), (), 7)
JOINT = Configuration((1, 2, 4), (5,), (1, 2, 3), 8)


@pytest.mark.parametrize(
    ("old", "new", "reason"),
    [
        (OLD, Configuration((1, 2, 3), (4, 5, 6), (), 8), ""),
        (OLD, Configuration((3, 2, 1), (), (), 7), ""),
        (OLD, JOINT, ""),
        (OLD, Configuration((6, 7), (), (1, 2, 3), 8), ""),
        (JOINT, JOINT.left(), ""),
        (OLD, Configuration((1, 2, 3, 4), (5,), (), 8), "without a joint"),
        (OLD, Configuration((1, 2), (4, 5), (), 8), "without a joint"),
        (OLD, Configuration((1, 2, 4), (5,), (1, 2), 8), "does not come from"),
        (OLD, Configuration((1, 2, 4), (5,), (1, 2, 3, 4), 8), "does not come from"),
        (JOINT, Configuration((1, 2, 3), (4, 5), (), 8), "left first"),
        (JOINT, Configuration((1, 2, 5), (), (1, 2, 4), 9), "left first"),
        (JOINT, OLD, "goes back"),
        (OLD, Configuration((1, 2, 3), (), (), 6), "goes back"),
        (OLD, Configuration((), (4,), (1, 2, 3), 8), "no voter"),
        (OLD, Configuration((1, 2, 2), (), (1, 2, 3), 8), "twice"),
        (OLD, Configuration((1, 2, 4), (4,), (1, 2, 3), 8), "twice"),
        (OLD, Configuration((0, 2, 4), (), (1, 2, 3), 8), "no replica"),
        (OLD, Configuration((1, 2), (3,), (1, 2, 3), 8), "before the change completes"),
    ],
)
def test_legal_and_illegal_changes(old, new, reason):
    problem = problem_with_change(old, new)
    assert reason in problem and bool(reason) == bool(problem), problem


def majorities(configuration):
    """Return all sets of members that form a quorum."""
    lists = [voter_set for voter_set in (configuration.voters, configuration.outgoing) if voter_set]
    return [
        set(subset)
        for count in range(len(configuration.members) + 1)
        for subset in itertools.combinations(configuration.members, count)
        if all(quorum.has_won(dict.fromkeys(subset, True), voters) for voters in lists)
    ]


@given(few, few, few, few, few)
def test_consecutive_configurations_have_overlapping_quorums(voters, outgoing, new_voters, learners, new_outgoing):
    """Paper, section 6: otherwise two leaders could be elected in one term."""
    old = Configuration(voters, (), outgoing)
    assume(voters)
    candidates = [Configuration(new_voters, learners, voter_set) for voter_set in ((), old.voters, new_outgoing)]
    lawful = [new for new in candidates if not problem_with_change(old, new)]
    if old.joint:
        lawful.append(old.left())
    assume(lawful)
    for new in lawful:
        assert all(old_quorum & other for old_quorum in majorities(old) for other in majorities(new)), (
            f"{old} and {new}"
        )
