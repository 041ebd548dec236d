"""The limits of the JSON reader."""

from io import BufferedReader, BytesIO

import pytest

from tenfold.client.cli.loading.errors import BadLine
from tenfold.client.cli.loading.text_files import LINE_LENGTH_MAX, read_json_values


def test_a_huge_string_is_reported_as_too_long_without_reading_all_of_it():
    content = BytesIO(b'{"a": 1}\n{"a": "%b"}\n' % (b"x" * 4 * LINE_LENGTH_MAX))
    file = BufferedReader(content)
    with pytest.raises(BadLine, match=f"line 2: a string is longer than {LINE_LENGTH_MAX} characters"):
        list(read_json_values(file))
    assert content.tell() < 3 * LINE_LENGTH_MAX
