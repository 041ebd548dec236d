"""Quorums: a majority of the voters, or of both voter sets if joint, and never learners.

Elections, commits, check-quorum, reads and leases all use them (paper, 5.2 and 6; thesis, 4.2.1 and 4.3).
"""

import pytest

from tenfold.cluster.raft.configuration import Configuration
from tenfold.cluster.raft.messages import MessageKind
from tenfold.cluster.types import Role
from tests.cluster.raft.network import entry
from tests.cluster.raft.solo import Solo, leading, of

FIVE = Configuration((1, 2, 3, 4, 5))
LEARNERS = Configuration((1, 2, 3), (4, 5, 6))
JOINT = Configuration((1, 4, 5), (6,), (1, 2, 3), 1)

enough = pytest.mark.parametrize(
    ("configuration", "answering", "enough"),
    [
        (Configuration((1, 2)), (2,), True),
        (FIVE, (2,), False),
        (FIVE, (2, 3), True),
        (LEARNERS, (4, 5, 6), False),
        (LEARNERS, (3,), True),
        (JOINT, (2, 3, 6), False),
        (JOINT, (4, 5, 6), False),
        (JOINT, (2, 4), True),
        (Configuration((1,), (2, 3)), (), True),
    ],
)


def leader_of(configuration):
    """Return a leader whose first entry is committed. The second, possibly the joint configuration, is not."""
    if not configuration.joint:
        solo = leading(configuration=configuration)
        solo.core.propose([entry()])
    else:
        solo = leading(configuration=Configuration(configuration.outgoing, (4, 5, 6)))
        solo.core.propose_configuration(configuration)
    return solo


@enough
def test_election_quorum(configuration, answering, enough):
    """A learner may vote, because the candidate may know of a promotion that the learner has not seen."""
    solo = Solo(1, configuration=configuration)
    receivers = {message.receiver for message in of(solo.time_out(), MessageKind.PRE_VOTE)}
    assert receivers <= {*configuration.voters, *configuration.outgoing}
    for kind, waiting in ((MessageKind.PRE_VOTE_REPLY, Role.PRE_CANDIDATE), (MessageKind.VOTE_REPLY, Role.CANDIDATE)):
        for voter in (*answering, 9):
            solo.step(kind, voter, term=2)
        assert (solo.core.role is waiting) is not enough
        for voter in solo.core.peers:  # all the others
            if solo.core.role is waiting:
                solo.step(kind, voter, term=2)
    assert solo.core.role is Role.LEADER


@pytest.mark.parametrize("refusing", [(2, 3), (4, 5)])
def test_an_election_is_lost_with_either_majority(refusing):
    solo = Solo(1, configuration=JOINT)
    solo.time_out()
    for voter in refusing:
        assert solo.core.role is Role.PRE_CANDIDATE
        solo.step(MessageKind.PRE_VOTE_REPLY, voter, term=1, reject=True)
    assert solo.core.role is Role.FOLLOWER


@enough
def test_commit_quorum(configuration, answering, enough):
    solo = leader_of(configuration)
    solo.sync()
    solo.acknowledge(*answering, index=2)
    assert solo.core.commit_index == 1 + enough


@enough
def test_read_and_check_quorum_use_the_same_quorum(configuration, answering, enough):
    """Thesis 6.2, 6.4 and 6.4.1: a client must not wait for a leader that cannot commit."""
    solo = leader_of(configuration)
    core = solo.core
    solo.keep_lease()
    solo.sync()
    core.tick(core.settings.lease_ticks)
    core.tick()
    core.read_index(9)
    solo.sync()
    solo.answer(*answering)
    assert bool(core.leadership.reads) is not enough and (solo.lease() is not None) is enough
    solo.run(core.settings.election_ticks_min + 1, *answering)
    assert (core.role is Role.LEADER) is enough
