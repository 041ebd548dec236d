"""The redundancy of objects, compared with trying every combination of failures."""

import random
from itertools import combinations

import pytest

from tenfold.cluster.blobs.redundancy import ObjectName, Reference, assess, find_unreadable, needed_chunks
from tenfold.cluster.formats.chunks import CHUNK_BYTES, INLINE_BYTES_MAX
from tenfold.proto.gen.blob_pb2 import BlobBody

NAME = ObjectName("bucket", "key")
ZONES = {"n1": "a", "n2": "a", "n3": "b", "n4": "c"}


def object_of(size, coding=""):
    return [Reference(NAME, [BlobBody(name="1-2-3", size=size, coding=coding)])]


def survived_losses(chunks, layout, required, domains):
    for count in range(len(domains) + 1):
        for lost in combinations(set(domains.values()), count):
            left = {file for file, nodes in layout.items() if any(domains[node] not in lost for node in nodes)}
            if any(len(left.intersection(chunk.files)) < required for chunk in chunks):
                return count - 1
    raise AssertionError("nothing survives the loss of all nodes")


@pytest.mark.parametrize(("coding", "required"), [("", 1), ("2+1", 2), ("3+2", 3)])
def test_an_object_survives_what_its_weakest_chunk_does(coding, required):
    draw = random.Random(1)
    chunks = list(needed_chunks(object_of(CHUNK_BYTES + 1, coding)))
    assert len(chunks) == 2
    for _ in range(50):
        layout = {file: draw.sample([*ZONES], draw.choice((0, 1, 1, 1, 3))) for chunk in chunks for file in chunk.files}
        nodes = survived_losses(chunks, layout, required, {node: node for node in ZONES})
        assert assess(chunks, layout, ZONES) == {NAME: (nodes, survived_losses(chunks, layout, required, ZONES))}


def test_only_a_body_above_the_inline_limit_needs_a_file():
    assert not find_unreadable(object_of(INLINE_BYTES_MAX), set())
    assert find_unreadable(object_of(INLINE_BYTES_MAX + 1), set()) == [NAME]
    assert not find_unreadable(object_of(INLINE_BYTES_MAX + 1), {"1-2-3.0"})
