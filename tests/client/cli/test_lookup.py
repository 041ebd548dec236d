"""Which cluster a command is for, and what it says if it needs local processes."""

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


@pytest.mark.parametrize(
    ("arguments", "advice"),
    [
        (["kill", "n1"], "tenfold fault partition"),
        (["down", "--purge"], "tenfold stop --all"),
        (["restart", "n1"], "on the node's host"),
        (["logs"], "standard error"),
        (["node", "add"], "tenfold serve --join"),
    ],
)
def test_a_command_for_local_processes_says_what_to_do_instead(arguments, advice):
    error = error_of(*arguments)
    assert "needs the local processes" in error and "TENFOLD_ADDRESS" in error and advice in error


def test_the_default_directory_is_not_rotated_in_place_of_the_remote_cluster():
    assert "--dir: is needed while TENFOLD_ADDRESS is set" in error_of("token", "--rotate")


@pytest.mark.parametrize("arguments", [["status"], ["kv", "get", "key"], ["sql", "dump"]])
def test_the_directory_option_beats_the_address_even_with_its_default_value(arguments, remote_address):
    assert f"no node responds ({remote_address}" in error_of(*arguments)
    assert "contains no cluster" in error_of(*arguments, "--dir", ".tenfold")


def test_a_malformed_address_is_named(monkeypatch):
    monkeypatch.setenv("TENFOLD_ADDRESS", "https://host")
    assert "TENFOLD_ADDRESS: " in error_of("status")


def test_a_suggested_command_quotes_the_directory(tmp_path):
    directory = tmp_path / "my cluster"
    assert f"`tenfold up --dir '{directory}'`" in error_of("status", "--dir", directory)
