"""A result is printed even if the locale lacks some of its characters."""

import io
from contextlib import redirect_stdout

import pytest

from tenfold.client.cli.output import Output


@pytest.mark.parametrize(("json_wanted", "expected"), [(False, b"Zo\\xeb\n"), (True, b'["Zo\\u00eb"]\n')])
def test_a_missing_character_is_escaped(json_wanted, expected):
    with redirect_stdout(io.TextIOWrapper(io.BytesIO(), "ascii")) as stdout:
        Output(json_wanted).result(["Zoë"], "Zoë")
    assert stdout.buffer.getvalue() == expected
