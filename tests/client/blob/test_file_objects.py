"""The blocking file objects follow Python's file interface."""

import io
from array import array
from types import SimpleNamespace
from unittest.mock import Mock

from tenfold.client.blob.file_objects import BlockingReader


class MemoryReader(io.BytesIO):
    def peek(self, size):
        return io.BytesIO(self.getvalue()[self.tell() :]).read(size)


def test_readinto_counts_in_bytes_whatever_the_item_size_of_the_buffer():
    content = array("I", [1, 2, 3]).tobytes()
    reader = BlockingReader(MemoryReader(content), SimpleNamespace(run=lambda result: result))
    buffer = array("I", [0, 0])
    assert (reader.readinto(buffer), buffer.tolist()) == (8, [1, 2])
    assert (reader.readinto(buffer), buffer.tolist()) == (4, [3, 2])


def test_reading_to_the_end_takes_one_request():
    content = bytes(1 << 20)
    loop = SimpleNamespace(run=Mock(side_effect=lambda result: result))
    assert io.BufferedReader(BlockingReader(MemoryReader(content), loop)).read() == content
    assert loop.run.call_count == 1
