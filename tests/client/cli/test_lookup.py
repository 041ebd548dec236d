"""Which cluster a command is for, and what it says if it needs local processes."""

import pytest

from tests.client.cli import lookup_errors
from tests.client.cli.lookup_errors import error_of

remote_address = lookup_errors.remote_address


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


@pytest.mark.parametrize("arguments", [["status"], ["kv", "get", "key"]])
def test_the_directory_option_beats_the_address_even_with_its_default_value(arguments, remote_address):
    assert f"no node responds ({remote_address}" in error_of(*arguments)
    assert "contains no cluster" in error_of(*arguments, "--dir", ".tenfold")


def test_a_malformed_address_is_named(monkeypatch):
    monkeypatch.setenv("TENFOLD_ADDRESS", "https://host")
    assert "TENFOLD_ADDRESS: " in error_of("status")


def test_a_suggested_command_quotes_the_directory(tmp_path):
    directory = tmp_path / "my cluster"
    assert f"`tenfold up --dir '{directory}'`" in error_of("status", "--dir", directory)
