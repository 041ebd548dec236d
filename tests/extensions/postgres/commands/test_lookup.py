"""How the commands of SQL find their cluster."""

import pytest

from tests.client.cli import lookup_errors
from tests.client.cli.lookup_errors import error_of

remote_address = lookup_errors.remote_address


@pytest.mark.parametrize("arguments", [["sql", "dump"]])
def test_the_directory_option_beats_the_address_even_with_its_default_value(arguments, remote_address):
    assert f"no node responds ({remote_address}" in error_of(*arguments)
    assert "contains no cluster" in error_of(*arguments, "--dir", ".tenfold")
