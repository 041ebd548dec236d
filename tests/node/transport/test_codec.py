"""Every Raft message survives the wire, and its size is never underestimated."""

from hypothesis import example, given
from hypothesis import strategies as st

from tenfold.cluster.raft.configuration import Configuration
from tenfold.cluster.raft.messages import Entry, Message, MessageKind
from tenfold.cluster.types import EntryKind
from tenfold.node.transport.codec import fill_wire_message, from_wire, size_upper_bound, to_wire
from tenfold.proto.gen import peer_pb2

U64 = (1 << 64) - 1
numbers = st.one_of(st.integers(0, 3), st.integers(0, U64))
shards = st.one_of(st.integers(0, 12), st.integers(0, (1 << 32) - 1))
replica_ids = st.lists(numbers, max_size=7).map(tuple)
configurations = st.builds(Configuration, replica_ids, replica_ids, replica_ids, numbers)


@st.composite
def messages(draw):
    index = draw(st.integers(0, U64 - 16))
    entries = [
        Entry(
            index + at, draw(numbers), draw(st.sampled_from(EntryKind)), draw(st.binary(max_size=200)), parsed=object()
        )
        for at in range(1, draw(st.integers(0, 5)) + 1)
    ]
    return Message(
        draw(st.sampled_from(MessageKind)),
        draw(numbers),
        draw(numbers),
        draw(numbers),
        index,
        draw(numbers),
        draw(numbers),
        entries,
        draw(st.booleans()),
        draw(numbers),
        draw(numbers),
        draw(numbers),
        draw(st.booleans()),
        draw(st.none() | configurations),
        fingerprints=draw(st.binary(max_size=300)),
    )


def fields(message):
    return [getattr(message, name) for name in Message.__slots__]


LARGEST = Message(
    10, U64, U64, U64, U64 - 9, U64, U64, [Entry(U64, U64, EntryKind.EMPTY, b"")], True, U64, U64, U64, True
)


@given(shards, messages())
@example((1 << 32) - 1, LARGEST)
def test_round_trip(shard, message):
    wire = peer_pb2.RaftMessage.FromString(to_wire(shard, message).SerializeToString())
    back = from_wire(wire)
    expected = fields(message)
    if message is LARGEST:  # its entry's index is not its place
        back.entries[0].index = U64
    assert wire.shard == shard
    assert fields(back) == expected
    assert all(entry.parsed is None for entry in back.entries)


@given(shards, messages())
@example((1 << 32) - 1, LARGEST)
def test_the_bound_covers_what_a_message_adds_to_a_frame(shard, message):
    frame = peer_pb2.Frame()
    fill_wire_message(frame.messages.add(), shard, message)
    assert frame.ByteSize() <= size_upper_bound(message)


def test_defaults_take_no_bytes():
    assert to_wire(0, Message(MessageKind.APPEND_REPLY, 1, 2, 3)).ByteSize() == 8
