"""The advice for a mistyped command names commands that exist."""

from tenfold.client.cli import overview
from tests.client.cli.command_tree import COMMANDS


def test_the_advice_names_commands_that_exist():
    for expected, meant in overview.EXPECTED_COMMANDS.items():
        assert f"tenfold {expected}" not in COMMANDS
        assert f"tenfold {meant}".partition(" --")[0] in COMMANDS
