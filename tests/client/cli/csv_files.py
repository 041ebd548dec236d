"""A fixture that writes files to load."""

import pytest


@pytest.fixture
def write(tmp_path):
    def write_file(content, name="rows.csv"):
        (tmp_path / name).write_bytes(content.encode() if isinstance(content, str) else content)
        return tmp_path / name

    return write_file
