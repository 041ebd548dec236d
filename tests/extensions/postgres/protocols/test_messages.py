"""How the Postgres proxy splits the server's stream, and which messages it takes for the report of a commit."""

import itertools

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tenfold.extensions.postgres.engine.barrier import Snapshot
from tenfold.extensions.postgres.engine.wire_messages import BODY_BYTES_MAX, Splitter, encode
from tenfold.extensions.postgres.protocols.postgres.commit_detector import CommitDetector

bodies = st.binary(max_size=12) | st.just(encode(b"C", b"COMMIT\0"))


@given(st.lists(st.tuples(st.sampled_from([b"C", b"D"]), bodies), max_size=6), st.sets(st.integers(0, 100)))
def test_messages_are_found_wherever_the_stream_is_cut(sent, cuts):
    encoded = [encode(*message) for message in sent]
    stream, boundaries = b"".join(encoded), {0, *itertools.accumulate(map(len, encoded))}
    splitter, received = Splitter({b"C"}), []
    for start, end in itertools.pairwise(sorted({0, len(stream), *(cut for cut in cuts if cut < len(stream))})):
        received += splitter.feed(stream[start:end])
        assert splitter.between_messages == (end in boundaries)
    assert received == [message for message in sent if message[0] == b"C"]


def test_a_long_body_is_not_collected():
    splitter, message = Splitter({b"N", b"Z"}), encode(b"N", bytes(2 * BODY_BYTES_MAX))
    assert splitter.feed(message[:100]) == [(b"N", b"")]
    assert splitter.feed(message[100:] + encode(b"Z", b"I")) == [(b"Z", b"I")]


@pytest.mark.parametrize(
    "script",
    [
        "SELECT! I!",  # it may have called a function that writes
        "I",  # only prepared
        "BEGIN T INSERT T COMMIT! I",
        "BEGIN INSERT COMMIT! BEGIN T",
        "BEGIN T INSERT COMMIT! T INSERT T COMMIT! I",  # AND CHAIN
        "BEGIN T INSERT T ROLLBACK I",
        "BEGIN T ROLLBACK INSERT! I!",
        "BEGIN T E ROLLBACK T INSERT T",  # to a savepoint
        "CALL! BEGIN T",  # pipelined, and the procedure has committed
        "s! I!",  # a row limit, then Sync
        "V! I!",
        "BEGIN T V T s T",
    ],
)
def test_which_messages_may_report_a_commit(script):
    """Words are command tags, the status of ReadyForQuery, or types of messages. "!" marks those that must wait."""
    detector = CommitDetector()
    for word in script.split():
        name = word.removesuffix("!").encode()
        if name in (b"I", b"T", b"E"):
            kind, body = b"Z", name
        else:
            kind, body = (name, b"") if len(name) == 1 else (b"C", name + b"\0")
        assert detector.may_report_commit(kind, body) == word.endswith("!"), word


snapshots = st.integers(0, 6).flatmap(
    lambda next_id: st.frozensets(st.integers(0, 6)).map(lambda ids: Snapshot(next_id, ids & {*range(next_id - 1)}))
)


def ended_ids(snapshot):
    return {*range(snapshot.next_id)} - snapshot.running


@given(snapshots, snapshots, st.integers(0, 3))
def test_snapshots_compare_as_their_sets_of_ended_transactions(snapshot, other, gap):
    assert snapshot.includes(other) == (ended_ids(other) <= ended_ids(snapshot))
    assert ended_ids(snapshot.with_ended(snapshot.next_id + gap)) == ended_ids(snapshot) | {snapshot.next_id + gap}


def test_a_snapshot_is_read_as_postgres_prints_it():
    assert Snapshot.parse("10:20:10,14") == (20, {10, 14})
    assert Snapshot.parse("20:20:") == (20, set())
