"""The counters that XINFO reports survive storage and handover."""

from tenfold.node.engines.cache.memory.stream import Stream, StreamCounters
from tenfold.node.engines.cache.memory.values import pack, unpack


def test_a_stream_without_groups_keeps_its_counters():
    stream = Stream({(number, 0): [b"field", b"1"] for number in (1, 2, 3)})
    stream.delete((2, 0))
    assert unpack(pack(stream)).counters == StreamCounters(3, (2, 0))
