"""Runs commands that find no cluster, and returns their errors."""

import socket

import pytest

from tests.process.command import tenfold


@pytest.fixture(autouse=True)
def remote_address(monkeypatch, tmp_path):
    """TENFOLD_ADDRESS names a port of this test at which nothing listens."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        address = "{}:{}".format(*reserved.getsockname())
        monkeypatch.chdir(tmp_path)
        monkeypatch.setenv("TENFOLD_ADDRESS", address)
        yield address


def error_of(*arguments):
    result = tenfold(*arguments, may_start_nodes=False)
    assert result.returncode != 0 and not result.stdout, result
    return result.stderr.decode()
