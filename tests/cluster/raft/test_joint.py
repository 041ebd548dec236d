"""Joint consensus (paper, section 6; thesis, section 4.3), and when a configuration takes effect (thesis, 4.1).

The normal cases are the golden transcripts raft_membership and raft_rollback.
"""

import pytest

from tenfold.cluster.raft.configuration import Configuration
from tenfold.cluster.raft.core import ConfigurationRefused, NotLeader
from tenfold.cluster.raft.messages import Entry, MessageKind
from tenfold.cluster.types import EntryKind, Role
from tests.cluster.raft.network import Cluster
from tests.cluster.raft.solo import Solo, config, entries, leading, of

OLD = Configuration((1, 2, 3), (4, 5), (), 1)
JOINT = Configuration((1, 4, 5), (), (1, 2, 3), 2)


def entering():
    """Return a leader that has proposed the joint configuration at index 2."""
    solo = leading(configuration=OLD)
    assert solo.core.propose_configuration(JOINT) == 2
    solo.sync()
    return solo


def test_new_leader_leaves_an_inherited_joint_configuration():
    """It first commits an entry of its own term, which also commits the joint configuration (paper, 5.4.2)."""
    solo = Solo(1, configuration=OLD, log=[*entries(1), config(2, 1, JOINT)])
    solo.become_leader()
    assert solo.core.configuration == JOINT and solo.core.leadership.settle_index == 3
    solo.acknowledge(4, 2, index=2)
    assert (solo.core.commit_index, solo.core.configuration) == (0, JOINT)
    solo.acknowledge(4, 2, index=3)
    assert (solo.core.configuration, solo.core.configuration_index) == (JOINT.left(), 4)
    assert solo.core.commit_index == 3
    assert leading(2, 4, configuration=JOINT).core.configuration == JOINT.left(), (
        "also where only its state tells of it"
    )


def test_transferring_leader_stays_in_the_joint_configuration():
    """Its successor leaves it. If the transfer fails, the leader does so itself."""
    solo = entering()
    core = solo.core
    core.transfer_leadership(4)
    solo.acknowledge(2, 4)
    assert core.commit_index == 2 and core.configuration == JOINT and core.transferring == 4
    solo.run(core.settings.election_ticks_min, *core.peers)
    assert core.transferring == 0 and core.configuration == JOINT.left() and core.role is Role.LEADER


def test_concurrent_and_premature_changes_are_refused():
    """Changes run one at a time (thesis 4.1), and only after the term's first commit (Ongaro, raft-dev, 2015).

    A change from an earlier term may reappear, and its quorums need not overlap those of a new one.
    """

    def refused(solo, configuration, reason):
        before = (solo.core.log.last_index, solo.core.configuration)
        with pytest.raises(ConfigurationRefused, match=reason):
            solo.core.propose_configuration(configuration)
        assert (solo.core.log.last_index, solo.core.configuration) == before

    solo = Solo(1, configuration=OLD, commit=1)
    solo.become_leader()
    refused(solo, JOINT, "term")
    solo.acknowledge(2)
    refused(solo, Configuration((1, 2, 3, 4), (5,), (), 2), "joint")
    refused(solo, Configuration((1, 2, 3), (), (), 0), "goes back")
    solo.core.propose_configuration(Configuration((1, 2, 3), (4,), (), 2))
    refused(solo, Configuration((1, 2, 3), (), (), 2), "3 is not committed")
    solo.sync()
    solo.acknowledge(2)
    solo.core.transfer_leadership(3)
    refused(solo, Configuration((1, 2, 3), (), (), 2), "transferred to 3")
    with pytest.raises(NotLeader):
        Solo(1).core.propose_configuration(OLD)
    with pytest.raises(AssertionError):
        leading().core.propose([Entry(0, 0, EntryKind.CONFIG, OLD.encode())])


@pytest.mark.parametrize("replaced_by", [entries(3, first=3), [config(3, 3, Configuration((1, 2, 3), (6,), (), 1))]])
def test_configuration_is_rolled_back_with_its_entry(replaced_by):
    """Thesis 4.1: a server must be prepared to fall back to the previous configuration in its log."""
    solo = Solo(configuration=OLD, log=[*entries(1), config(2, 1, OLD), config(3, 2, JOINT), *entries(2, first=4)])
    core = solo.core
    assert (core.configuration, core.configuration_index) == (JOINT, 3)
    solo.step(MessageKind.APPEND, 2, term=3, index=2, log_term=1, entries=replaced_by)
    if replaced_by[0].kind == EntryKind.CONFIG:
        assert (core.configuration, core.configuration_index) == (Configuration((1, 2, 3), (6,), (), 1), 3)
    else:
        assert (core.configuration, core.configuration_index) == (OLD, 2)
    assert set(core.peers) == set(core.configuration.members) - {1}


def test_restart_recovers_configurations_from_the_log():
    """The driver passes the applied configuration. A later one in the log takes effect, even if uncommitted."""
    log = [config(1, 1, Configuration((1, 2, 3), (4,), (), 1)), config(2, 1, OLD), config(3, 1, JOINT)]
    solo = Solo(configuration=OLD, log=log, commit=2, applied=2)
    assert (solo.core.configuration, solo.core.configuration_index) == (JOINT, 3)
    assert solo.core.snapshot_point().configuration == OLD
    solo = Solo(configuration=JOINT, log=log, commit=3, applied=3)
    assert (solo.core.configuration, solo.core.configuration_index) == (JOINT, 0)


def test_snapshot_carries_the_applied_configuration():
    """The latest configuration may never be committed (thesis 5.1)."""
    solo = Solo(1, configuration=OLD, commit=1, applied=1)
    solo.become_leader()
    solo.acknowledge(2)
    solo.sync()
    core = solo.core
    core.propose_configuration(JOINT)
    assert core.snapshot_point().configuration == OLD
    core.compact(2)
    core.check_invariants()
    sent = solo.step(MessageKind.APPEND_REPLY, 3, index=1, context=core.leadership.progress[3].sent_stamp, reject=True)
    (snapshot,) = of(sent, MessageKind.SNAPSHOT, 3)
    assert (snapshot.index, snapshot.configuration) == (2, OLD)
    solo.acknowledge(2, 4, 5, index=3)
    solo.sync()
    assert core.applied_index == 3 and core.snapshot_point().configuration == JOINT and not core.configuration.joint
    core.compact(3)
    core.check_invariants()


def test_installed_snapshot_replaces_the_configuration():
    """Thesis 5.1: the configuration at its last entry replaces those in the log."""
    solo = Solo(configuration=OLD, log=[*entries(1), config(2, 1, Configuration((1, 2), (), (1, 2, 3), 9))])
    message = solo.message(MessageKind.SNAPSHOT, 9, term=3, index=7, log_term=2, configuration=JOINT)
    assert solo.core.wants_snapshot(message), "its leader may be unknown here"
    solo.core.step(message)
    ready = solo.ready()
    assert ready.snapshot is not None and ready.snapshot.configuration == JOINT
    assert (solo.core.configuration, solo.core.configuration_index) == (JOINT, 0)
    assert solo.core.peers == (4, 5, 2, 3) and solo.core.snapshot_point().configuration == JOINT


def test_pending_read_completes_when_the_leader_becomes_the_only_voter():
    """The read waits for replica 2 for as long as the old configuration's majority counts."""
    solo = leading(configuration=Configuration((1, 2)))
    core = solo.core
    core.propose_configuration(Configuration((1,), (), (1, 2)))
    solo.sync()
    context = core.leadership.progress[2].sent_stamp
    solo.keep_lease()
    core.tick(core.settings.lease_ticks)
    core.tick()
    core.read_index(4)
    assert not core.alone and not solo.ready().read_states and solo.lease() is None
    solo.persist()
    core.step(solo.message(MessageKind.APPEND_REPLY, 2, index=2, context=context))
    assert core.alone and [(read.context, read.index) for read in solo.ready().read_states] == [(4, 1)]


def test_former_single_voter_steps_down_without_its_new_voter():
    """Check-quorum (thesis 6.2) now applies to it too."""
    cluster = Cluster(1)
    leader = cluster.elect(1)
    cluster.run(50)
    cluster.grow()
    cluster.isolate(2)
    assert leader.propose(b"keeps it awake")
    cluster.run(20)
    cluster.become(1, 2)
    assert leader.core.role is Role.LEADER and not leader.core.alone
    cluster.run(cluster.settings.election_ticks_min + 1)
    assert leader.core.role is not Role.LEADER
