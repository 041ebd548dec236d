"""Which copy of a shard is kept when its copies differ."""

from dataclasses import replace

import pytest

from tenfold.cluster.local.shard_survey import Evidence, LogPosition, ShardSurvey, SurvivingReplica
from tenfold.cluster.raft.configuration import Configuration
from tenfold.cluster.raft.fingerprints import Fingerprint
from tenfold.cluster.raft.lineage import extend_lineage


def copy(index=8, *, mismatch=0, history=None, **digests):
    """The evidence of a copy that has applied the entry `index`."""
    position = LogPosition(index, history.term if history else 2)
    fingerprints = history.encode() if history else b""
    return Evidence(fingerprints, position, index, mismatch, {position: digests} if digests else {})


def survey(*copies):
    voters = Configuration(tuple(range(1, len(copies) + 1)))
    replicas = []
    for number, evidence in enumerate(copies, 1):
        index, term = evidence.applied
        is_intact = not evidence.mismatched_index
        replicas.append(SurvivingReplica(f"n{number}", 1, number, term, index, voters, is_intact, evidence))
    return ShardSurvey(1, replicas)


LEADER, REFUSING = copy(9), copy(mismatch=9)
FIRST, SECOND, THIRD = (Fingerprint(2, 5, (checksum,)) for checksum in (1, 2, 3))
LATER_TERM = Fingerprint(3, 7, (1,))


@pytest.mark.parametrize(
    ("copies", "kept", "outvoted"),
    [
        pytest.param([LEADER, REFUSING, REFUSING], "n2", {"n1"}, id="a damaged leader"),
        pytest.param([REFUSING, LEADER, LEADER], "n2", {"n1"}, id="a damaged follower"),
        pytest.param([LEADER, LEADER, *[REFUSING] * 3], "n3", {"n1", "n2"}, id="three against two"),
        pytest.param([REFUSING, REFUSING, LEADER, LEADER], "n3", set(), id="two against two"),
        pytest.param([REFUSING, LEADER, copy(3)], "n2", set(), id="a copy that lags is no witness"),
        pytest.param([copy(kv=1), copy(kv=2), copy(kv=2)], "n2", {"n1"}, id="damage that no entry has exposed"),
        pytest.param([copy(kv=1), copy(kv=2), copy(kv=3)], "n1", set(), id="three that all differ"),
        pytest.param([copy(kv=1), copy(kv=2), copy(9, kv=3)], "n3", set(), id="stale copies against each other"),
        pytest.param(
            [copy(9, kv=1), copy(mismatch=9, kv=2), copy(mismatch=9, kv=1)], "n3", {"n1", "n2"}, id="two services"
        ),
        pytest.param([copy(9, history=FIRST), *[copy(history=SECOND)] * 2], "n2", {"n1"}, id="a longer history"),
        pytest.param([copy(history=FIRST), copy(9, history=SECOND), copy(history=THIRD)], "n2", set(), id="histories"),
        pytest.param([copy(history=LATER_TERM), *[copy(history=FIRST)] * 2], "n2", {"n1"}, id="a later term"),
    ],
)
def test_the_newest_copy_that_is_not_outvoted_is_kept(copies, kept, outvoted):
    shard = survey(*copies)
    assert (shard.kept.node, shard.outvoted) == (kept, outvoted)
    assert shard.disagreement is not None


def test_copies_that_merely_lag_do_not_disagree():
    shard = survey(copy(6, history=FIRST, kv=1), copy(8, history=LATER_TERM, kv=2), copy(9, history=LATER_TERM, kv=3))
    assert shard.disagreement is None and shard.keeps_all_writes


def test_a_disagreement_names_the_sides_and_the_entry():
    text = "different data in the database (n2 and n3 against n1; entry 9 does not fit n2 and n3)"
    assert str(survey(LEADER, REFUSING, REFUSING).disagreement) == text


def test_a_majority_does_not_keep_the_writes_of_another_history():
    shard = survey(copy(history=FIRST), copy(history=FIRST), copy(history=SECOND))
    assert shard.has_majority and not shard.keeps_all_writes


def test_a_replica_that_precedes_two_histories_cannot_get_their_votes():
    shard = survey(copy(history=FIRST), copy(history=SECOND), copy(3), REFUSING, REFUSING)
    assert not shard.can_elect
    assert survey(copy(history=FIRST), copy(history=SECOND), copy(3)).can_elect


def test_committed_entries_show_a_second_history_before_they_are_applied():
    killed = Evidence(FIRST.encode(), applied=LogPosition(6, 2), committed=LogPosition(8, 2))
    assert survey(killed, copy(history=LATER_TERM)).has_two_histories


def copied(evidence, *snapshots):
    """The same evidence for a state that has come through snapshots, each a sender and an index."""
    lineage = b""
    for sender, index in snapshots:
        lineage = extend_lineage(lineage, sender, index)
    return replace(evidence, lineage=lineage)


@pytest.mark.parametrize(
    ("copies", "is_undecidable"),
    [
        pytest.param([LEADER, LEADER, REFUSING], False, id="no snapshot"),
        pytest.param([LEADER, copied(LEADER, (1, 9)), REFUSING], True, id="a snapshot that skips the entry"),
        pytest.param([LEADER, copied(LEADER, (1, 4)), REFUSING], True, id="an earlier snapshot"),
        pytest.param([LEADER, copied(LEADER, (3, 4)), REFUSING], False, id="a snapshot of the disputer"),
        pytest.param([LEADER, copied(LEADER, (1, 4)), copied(REFUSING, (1, 6))], False, id="the disputer parted later"),
        pytest.param([LEADER, copied(LEADER, (1, 6)), copied(REFUSING, (1, 4))], True, id="it parted earlier"),
        pytest.param([copied(LEADER, (7, 4)), copied(LEADER, (7, 2), (8, 5)), REFUSING], True, id="a removed source"),
        pytest.param([LEADER, *[copied(LEADER, (1, 4))] * 2, LEADER, REFUSING], False, id="one witness is left"),
    ],
)
def test_copies_that_may_share_damage_count_as_one(copies, is_undecidable):
    shard = survey(*copies)
    assert shard.is_undecidable == is_undecidable != shard.has_majority
    assert shard.outvoted == (set() if is_undecidable else {f"n{len(copies)}"})


def test_a_recovery_keeps_the_larger_side_if_none_is_outvoted():
    shard = survey(LEADER, REFUSING, copied(REFUSING, (2, 4)))
    assert (shard.kept.node, shard.outvoted) == ("n2", set())
    assert "n2 and n3 may share damage through a snapshot" in str(shard.disagreement)


@pytest.mark.parametrize(("base_index", "is_undecidable"), [(3, False), (4, True)])
def test_a_lagging_copy_can_become_a_witness_only_through_the_log(base_index, is_undecidable):
    leader, *followers = survey(LEADER, REFUSING, copy(3)).replicas
    shard = ShardSurvey(1, [replace(leader, base_index=base_index), *followers])
    assert shard.has_open_dispute and shard.is_undecidable == is_undecidable
