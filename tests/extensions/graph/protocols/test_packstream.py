"""Our PackStream codec against that of the neo4j driver, and its limits."""

import subprocess
import sys

import msgspec
import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from neo4j._codec.packstream import Structure as DriverStructure
from neo4j._codec.packstream.v1 import PackableBuffer, Packer

from tenfold.extensions.graph.engine.element_ids import ElementIds
from tenfold.extensions.graph.engine.errors import GraphError
from tenfold.extensions.graph.engine.messages import Extension, ResultNode
from tenfold.extensions.graph.protocols.bolt import codec
from tenfold.extensions.graph.protocols.bolt.errors import BoltError
from tenfold.extensions.graph.protocols.bolt.framing import to_chunks
from tenfold.extensions.graph.protocols.bolt.packstream import DEPTH_MAX, Structure, decode, encode

SCALARS = st.none() | st.booleans() | st.integers(-(2**63), 2**63 - 1) | st.floats() | st.text() | st.binary()
VALUES = st.recursive(SCALARS, lambda inner: st.lists(inner) | st.dictionaries(st.text(), inner), max_leaves=10)


def packed_by_driver(value):
    buffer = PackableBuffer()
    Packer(buffer).pack(value)
    return bytes(buffer.data)


@given(VALUES)
@example([sign * 2**bits + offset for sign in (1, -1) for bits in (4, 7, 15, 31) for offset in (-1, 0)])
@example([unit * size for unit in ("a", b"a", [0]) for size in (0, 15, 16, 255, 256, 65_535, 65_536)])
@example([dict.fromkeys(map(str, range(size))) for size in (15, 16, 256)])
def test_values_have_the_drivers_encoding(value):
    packed = packed_by_driver(value)
    assert encode(value) == packed
    assert repr(decode(packed)) == repr(value)
    with pytest.raises(BoltError):
        decode(packed[:-1])


@pytest.mark.parametrize(
    ("message", "problem"),
    [
        (b"\xd6\x7f\xff\xff\xff\1", "too short for 2147483647 elements"),
        (b"\xd2\xff\xff\xff\xffa", "ends inside a value"),
        (b"\x81\xff", "not UTF-8"),
        (b"\xa1\x90\1", "key of a map"),
        (b"\xd3", "0xD3 is not a marker"),
        (b"\1\1", "after its end"),
    ],
)
def test_malformed_input_is_refused(message, problem):
    with pytest.raises(BoltError, match=problem):
        decode(message)


@pytest.mark.parametrize("level", [b"\x91", b"\xa1\x81k", b"\xb1D"])
def test_nesting_is_limited(level):
    deepest = level * DEPTH_MAX + b"\1"
    assert encode(decode(deepest)) == deepest
    with pytest.raises(BoltError, match=f"the limit is {DEPTH_MAX} levels"):
        decode(level + deepest)


def test_temporal_and_spatial_values_reach_the_engine_and_return():
    properties = {"day": DriverStructure(b"D", 18_262), "at": [DriverStructure(b"X", 7203, 1.0, 2.0)]}
    parameters = msgspec.msgpack.decode(codec.encode_parameters(decode(packed_by_driver(properties))))
    assert parameters["day"] == msgspec.msgpack.Ext(ord("D"), msgspec.msgpack.encode([18_262]))
    node = msgspec.msgpack.Ext(Extension.NODE.value, msgspec.msgpack.encode(ResultNode(1, [], parameters)))
    record = DriverStructure(b"\x71", [properties, DriverStructure(b"N", 1, [], properties, "4:graph:1")])
    encoded = codec.records([codec.encode_row([parameters, node])], ElementIds("graph"))
    assert encoded == to_chunks(packed_by_driver(record))
    with pytest.raises(GraphError, match="tag 0x01"):  # It would pass for one of the engine's nodes.
        codec.encode_parameters({"node": Structure(Extension.NODE)})


def test_a_node_does_not_import_the_driver():
    program = "import sys, tenfold.extensions.graph.protocols.bolt.endpoint; assert 'neo4j' not in sys.modules"
    subprocess.run([sys.executable, "-c", program], check=True)
